//! Which entries of a queue hold its lock together.
//!
//! The limit of a claim is part of the name of its entry; any other entry has the limit one. The n-th entry holds the
//! lock if n is at most the smallest limit of the first n. No entry is ever added ahead of another, so a holder stays one.

use futures_util::future::try_join_all;

use crate::store::{Holder, Limit, StoreError};
use crate::token::Token;

const SHARED: &str = "-shared";
const PERMITS: &str = "-permits";

/// The part of a name that states a limit.
pub(in crate::backend) fn suffix(limit: Limit) -> String {
    match limit.permits() {
        Some(1) => String::new(),
        Some(permits) => format!("{PERMITS}{permits}"),
        None => SHARED.to_owned(),
    }
}

/// Splits the [`suffix`] off a name, if it has one.
pub(in crate::backend) fn split(name: &str) -> Option<(&str, Limit)> {
    match name.split_at(name.rfind('-')?) {
        (stem, SHARED) => Some((stem, Limit::SHARED)),
        (stem, suffix) => Some((stem, Limit::of(suffix.strip_prefix(PERMITS)?.parse().ok()?)?)),
    }
}

/// Counts the entries that hold the lock, given the limits of a queue.
pub(in crate::backend) fn holders(limits: impl Iterator<Item = Limit>) -> usize {
    let mut smallest = Limit::SHARED;
    let holds = |&(ahead, limit): &(usize, Limit)| {
        smallest = smallest.min(limit);
        limit.admits(ahead, smallest)
    };
    limits.enumerate().take_while(holds).count()
}

/// Returns the holder of a lock, given its oldest entry. A group is not stored, so it is named after that member.
pub(in crate::backend) fn led_by(oldest: Holder) -> Holder {
    match Token::parse(&oldest.token).filter(|_| oldest.limit != Limit::ONE) {
        Some(token) => Holder::new(token.of_group().to_string(), oldest.expires_in),
        None => oldest,
    }
}

/// Deletes the entry of a token, or those of its group, by their places. Returns whether there were any.
pub(in crate::backend) async fn revoke<F: Future<Output = Result<bool, StoreError>>>(
    token: Token,
    queue: &[(Option<Token>, Limit)],
    delete: impl Fn(usize) -> F,
) -> Result<bool, StoreError> {
    if let Some(place) = queue.iter().position(|(other, _)| *other == Some(token)) {
        return delete(place).await;
    }
    if !matches!(queue, [(Some(oldest), _), ..] if oldest.of_group() == token) {
        return Ok(false);
    }
    let members = holders(queue.iter().map(|(_, limit)| *limit));
    let others = try_join_all((1..members).map(&delete)).await?;
    // Last, so that the token still names the group after a failure.
    Ok(delete(0).await? || others.contains(&true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_only_the_limits_that_it_writes() {
        for limit in [Limit::SHARED, Limit::of(12).unwrap()] {
            assert_eq!(split(&format!("a-0{}", suffix(limit))), Some(("a-0", limit)));
        }
        assert_eq!(suffix(Limit::ONE), "");
        for name in ["", "a-3", "a-permits", "a-permits0", "a-permits4294967295", "a-shared-1"] {
            assert_eq!(split(name), None, "{name}");
        }
    }
}
