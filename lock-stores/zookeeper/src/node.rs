//! The nodes of claims: their names, their order and their content. This is a stored format.
//!
//! A name is `_c_<token><limit>-lock-<number>`, such as `_c_…-permits3-lock-0000000042`. The server appends the number.
//! The token is in the name so that a node can be found again if the reply to its creation is lost. The rest follows
//! Curator, whose locks order nodes by what comes after `-lock-`.

use std::time::Duration;

use contract::internal::TokenExt as _;
use contract::{Limit, Token};
use transport::sessions::queue::Position;
use transport::sessions::{Blockers, names};

/// What stands before the sequence number, in Curator's locks as well.
const MARK: &str = "-lock-";
/// The length of a sequence number.
pub(super) const DIGITS: usize = 10;

/// The path of a node without its sequence number, which the server adds.
pub(super) fn prefix(directory: &str, token: &Token, limit: Limit) -> String {
    format!("{directory}/_c_{token}{}{MARK}", names::limit_suffix(limit))
}

pub(super) fn path(prefix: &str, number: i64) -> String {
    format!("{prefix}{number:0DIGITS$}")
}

/// Splits a path into its prefix and its sequence number.
pub(super) fn split_number(path: &str) -> Option<(&str, i64)> {
    let (prefix, number) = path.split_at(path.rfind(MARK)? + MARK.len());
    Some((prefix, number.parse().ok()?))
}

pub(super) fn directory(path: &str) -> &str {
    path.rsplit_once('/').unwrap_or_default().0
}

pub(super) fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// The token in the name of a node, or the whole name if it belongs to another library.
pub(super) fn token(name: &str) -> &str {
    token_and_limit(name).0
}

pub(super) fn limit(name: &str) -> Limit {
    token_and_limit(name).1
}

fn token_and_limit(name: &str) -> (&str, Limit) {
    let Some((stem, _)) = name.strip_prefix("_c_").and_then(|name| name.split_once(MARK)) else {
        return (name, Limit::ONE);
    };
    names::split_limit(stem)
        .filter(|(token, _)| Token::parse(token).is_some())
        .unwrap_or((stem, Limit::ONE))
}

/// Whether a node is named as those of this crate, of Curator or of kazoo.
pub(super) fn is_request(name: &str) -> bool {
    name.contains(MARK) || name.contains("__lock__")
}

/// Whether the counter of a directory has reached its end. It stays there, so that all later nodes get the same
/// number, or a negative one if they are created together.
pub(super) fn is_exhausted(number: i64) -> bool {
    !(0..i32::MAX.into()).contains(&number)
}

/// Returns the number by which a node is ordered; `None` if it has none, and so is not in the queue. Only the end of
/// the name is read, so that the nodes of other libraries count too.
fn sequence(name: &str) -> Option<u32> {
    let head = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let digits = Some(&name[head.len()..]).filter(|digits| digits.len() >= DIGITS)?;
    let number: i64 = digits.parse().ok()?;
    // The counter overflows into negative numbers. Read as unsigned, they sort after all others.
    let is_negative = head.ends_with("--");
    i32::try_from(if is_negative { -number } else { number }).ok().map(i32::cast_unsigned)
}

/// The numbers, limits and names of the nodes of a lock, by age.
#[derive(Debug, Default)]
pub(super) struct Queue(Vec<(u32, Limit, String)>);

/// The nodes before a waiter that matter to it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ahead {
    /// The oldest node, which is reported as the holder if the wait ends.
    pub(super) first: String,
    pub(super) blockers: Blockers<String>,
}

impl Queue {
    pub(super) fn new(names: Vec<String>) -> Self {
        let numbered =
            names.into_iter().filter_map(|name| Some((sequence(&name)?, limit(&name), name)));
        let mut nodes: Vec<_> = numbered.collect();
        nodes.sort_unstable_by_key(|(number, ..)| *number);
        Self(nodes)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(.., name)| name.as_str())
    }

    /// Whether a new node with this limit would hold the lock.
    pub(super) fn admits(&self, limit: Limit) -> bool {
        self.blockers(self.0.len(), limit).is_none()
    }

    pub(super) fn position(&self, name: &str) -> Position<Ahead> {
        let Some(index) = self.names().position(|other| other == name) else {
            return Position::Gone;
        };
        let behind = |blockers| Position::Behind(Ahead { first: self.0[0].2.clone(), blockers });
        self.blockers(index, limit(name)).map_or(Position::Admitted, behind)
    }

    fn blockers(&self, index: usize, own: Limit) -> Option<Blockers<String>> {
        Blockers::among(self.0[..index].iter().map(|(_, limit, name)| (name, *limit)), own)
    }
}

/// What a node of this crate contains.
#[derive(Debug, Clone, Copy)]
pub(super) enum Content {
    /// The ttl of its lease. It serves only to tell other clients roughly how long the lock may last.
    Ttl(Duration),
    /// It was released with a `min_hold`. Any client may delete it this long after its last change.
    Kept(Duration),
}

impl Content {
    /// Parses `<milliseconds>` or `kept <milliseconds>`. Returns `None` for any other content, and for a node of
    /// another library, whose content must not be mistaken for a `min_hold` that allows deleting it.
    pub(super) fn parse(name: &str, data: &[u8]) -> Option<Self> {
        Token::parse(token(name))?;
        let text = str::from_utf8(data).ok()?;
        let duration = |text: &str| Some(Duration::from_millis(text.parse::<u32>().ok()?.into()));
        match text.strip_prefix("kept ") {
            Some(text) => duration(text).map(Self::Kept),
            None => duration(text).map(Self::Ttl),
        }
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        match self {
            Self::Ttl(ttl) => ttl.as_millis().to_string().into(),
            // One millisecond is added, because `as_millis` rounds down, and a `min_hold` must not end early.
            Self::Kept(keep) => format!("kept {}", keep.as_millis() + 1).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: i64) -> String {
        path("_c_ab-lock-", number)
    }

    #[test]
    fn finds_the_node_ahead() {
        let queue = Queue::new([12, 7, 9].map(node).into());
        let Position::Behind(ahead) = queue.position(&node(12)) else { panic!("it does not wait") };
        assert_eq!((ahead.first, ahead.blockers.names()), (node(7), vec![node(9)]));
        assert_eq!(queue.position(&node(7)), Position::Admitted);
        assert_eq!(queue.position(&node(8)), Position::Gone);
        assert_eq!(token(&node(7)), "ab");
    }

    #[test]
    fn puts_the_numbers_of_an_exhausted_counter_last() {
        let numbers = [-2_147_483_648, 2_147_483_647, 2_147_483_646, 0];
        assert_eq!(numbers.map(is_exhausted), [true, true, false, false]);
        let queue = Queue::new(numbers.map(node).into());
        assert!(queue.names().eq(numbers.into_iter().rev().map(node)));
    }

    #[test]
    fn reads_the_names_of_other_libraries() {
        let names = ["b1d5a4e08c__lock__0000000003", "other", "中文"];
        assert!(Queue::new(names.map(str::to_owned).into()).names().eq([names[0]]));
        assert_eq!(token(names[0]), names[0]);
        assert_eq!(split_number("/l/k/_c_ab-lock-0000000003"), Some(("/l/k/_c_ab-lock-", 3)));
    }
}
