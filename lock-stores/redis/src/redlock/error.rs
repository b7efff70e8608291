//! The error when too few servers have carried out a request. It sums up their errors in one message, and in one
//! variant by which the manager decides whether to try again.

use std::fmt::Write as _;

use contract::StoreError;
use contract::internal::{ForbiddenCommand, StoreErrorExt as _, Unfit};

use super::quorum::quorum;
use crate::client::error::{Cause, ErrorReply as _};

/// How many servers the message names.
const NAMED: usize = 5;
/// How many characters the cause of one server may take.
const LONGEST: usize = 200;

/// The error when too few of `all` servers have done something, with the causes of the others:
/// `2 of 5 servers granted it; redis://b:6379/0: no connection in time; …`.
pub(super) fn too_few(mut text: String, all: usize, causes: &[(&str, &StoreError)]) -> StoreError {
    for (name, error) in causes.iter().take(NAMED) {
        let error: String = error.to_string().chars().take(LONGEST).collect();
        let _ = write!(text, "; {name}: {error}");
    }
    if causes.len() > NAMED {
        let _ = write!(text, "; and {} more", causes.len() - NAMED);
    }
    let errors = || causes.iter().map(|(_, error)| *error);
    // Refusals are final only if they rule out a majority. One broken connection is worth an immediate retry, which
    // reconnects. And if any server may have run the request, the outcome as a whole is unknown.
    let variant = if errors().filter(|error| error.is_refused()).count() > all - quorum(all) {
        StoreError::Refused
    } else if errors().any(|error| error.is_disconnected() || error.is(&Cause::Stale)) {
        StoreError::Disconnected
    } else if errors().any(|error| error.may_have_run() && !error.is_rejection()) {
        StoreError::Unknown
    } else {
        StoreError::NotExecuted
    };
    let summary = StoreError::new(variant, text);
    // An error has only one cause. If the refusals rule out a majority, a server that is silent does not matter.
    if summary.is_refused() && errors().any(|error| error.find_cause::<Unfit>().is_some()) {
        return summary.with_cause(Unfit);
    }
    if summary.is_refused()
        && errors().any(|error| error.find_cause::<ForbiddenCommand>().is_some())
    {
        return summary.with_cause(ForbiddenCommand);
    }
    summary.timeout_if(errors().any(StoreError::is_timeout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_servers_and_has_the_worst_variant() {
        let down = &StoreError::not_executed("is down");
        let gone = &StoreError::disconnected("is gone");
        let mute = &StoreError::unknown("says nothing");
        let rude = &StoreError::refused("refuses");
        let error = too_few(
            "2 of 5 servers granted it".into(),
            5,
            &[("redis://b:6379/0", down), ("redis://c:6379/0", mute)],
        );
        assert!(matches!(error, StoreError::Unknown(_)));
        assert_eq!(
            error.to_string(),
            "2 of 5 servers granted it; redis://b:6379/0: is down; redis://c:6379/0: says nothing"
        );
        let sum = |one, other| too_few(String::new(), 3, &[("b", one), ("c", other)]);
        assert!(matches!(sum(down, down), StoreError::NotExecuted(_)));
        assert!(matches!(sum(down, rude), StoreError::NotExecuted(_)));
        assert!(matches!(sum(rude, rude), StoreError::Refused(_)));
        assert!(matches!(sum(mute, gone), StoreError::Disconnected(_)));
    }

    #[test]
    fn stays_readable_with_many_servers() {
        let long = StoreError::unknown("ä".repeat(10_000));
        let text = too_few(String::new(), 9, &[("redis://b:6379/0", &long); 9]).to_string();
        assert!(text.ends_with("; and 4 more") && text.chars().count() < 1_500, "{text}");
    }
}
