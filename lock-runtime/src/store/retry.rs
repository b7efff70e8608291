//! The retry policy of acquires: whether a failed request for a lock is repeated, and when.
//!
//! [`decide`] is the whole policy. It reads no clock and does no I/O. `docs/reference/time.md` says what it means
//! for a caller. Three places ask it:
//!
//! - A store asks through [`Claim::outlasts_failure`](super::Claim::outlasts_failure) while a claim waits in its
//!   queue. The request is repeated under the same token, so the waiter keeps its position.
//! - `request/attempts/recovery.rs` asks after the store has given up. The next attempt has a new token.
//! - `request/once.rs` asks when the record cannot be read after the grant. The call then takes the lock again.

use std::time::Duration;

use super::StoreError;
use crate::backoff::Backoff;

/// The delay before a retry. It does not grow, because outages that are tolerated last only seconds, and a call should
/// go on soon after a failover has ended.
const BACKOFF: Backoff = Backoff::constant(Duration::from_millis(100));

/// The longest outage that a call tolerates, in multiples of the manager's timeout. It applies to `wait = "forever"`
/// too: without it, the requests of a service would pile up for as long as the store is down.
pub(crate) const OUTAGE_TIMEOUTS: u32 = 5;

/// How long a request may take while others get replies, in timeouts. Without it, an overloaded server would keep
/// callers waiting without a bound.
pub(crate) const OVERLOAD_TIMEOUTS: u32 = 30;

/// How many grants in a row may arrive after their leases have run out. The store is then too slow for this ttl, and
/// further attempts would only keep the lock from other clients.
const MAX_LATE_GRANTS: u32 = 3;

/// What the policy knows about a call whose request has just failed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Situation {
    /// Whether this is the first time that an attempt of the call has failed.
    pub(crate) is_first_failure: bool,
    /// How many grants in a row have arrived after their leases had run out.
    pub(crate) late_grants: u32,
    /// How much of the call's `wait` is left; `None` if it waits for ever.
    pub(crate) wait_left: Option<Duration>,
    /// For how long requests have been failing.
    pub(crate) outage: Duration,
    /// The longest outage that the call tolerates.
    pub(crate) max_outage: Duration,
    /// How much longer it waits for a server that is known to be slow.
    pub(crate) allowance: Duration,
}

/// The decision of the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Try again now, even without a `wait`.
    AtOnce,
    /// Try again after [`delay`].
    AfterDelay,
    /// Return the error.
    Never,
}

/// Decides whether a request that has failed with `error` is repeated.
pub(crate) fn decide(error: &StoreError, situation: Situation) -> Retry {
    // Slowness explains a timeout, but not a refused connection.
    let allowance = if error.is_timeout() { situation.allowance } else { Duration::ZERO };
    let is_outage_too_long = situation.outage >= situation.max_outage + allowance;
    match error {
        StoreError::Refused(_) => Retry::Never,
        // The call has waited out the whole outage for this one reply, and no other connection has worked meanwhile.
        _ if error.is_timeout() && has_time(situation.wait_left) && is_outage_too_long => {
            Retry::Never
        }
        // An idle connection may have been dead for an hour. Only a new one shows whether the server is dead as well.
        StoreError::Disconnected(_) if situation.is_first_failure => Retry::AtOnce,
        _ if situation.late_grants >= MAX_LATE_GRANTS => Retry::Never,
        _ if !has_time(situation.wait_left) => Retry::Never,
        _ if is_outage_too_long => Retry::Never,
        _ => Retry::AfterDelay,
    }
}

/// Whether a wait of which this much is left lasts beyond the delay of a retry.
pub(crate) fn has_time(wait_left: Option<Duration>) -> bool {
    wait_left.is_none_or(|left| left > BACKOFF.delay(0))
}

/// Waits before a request is repeated.
pub(crate) async fn delay() {
    tokio::time::sleep(BACKOFF.jittered(0)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn waiting() -> Situation {
        Situation {
            is_first_failure: false,
            late_grants: 0,
            wait_left: Some(MS * 101),
            outage: MS * 4_999,
            max_outage: MS * 5_000,
            allowance: Duration::ZERO,
        }
    }

    fn decisions(situation: Situation) -> [Retry; 4] {
        let errors = [
            StoreError::refused("wrong password"),
            StoreError::not_executed("loading"),
            StoreError::disconnected("broken pipe"),
            StoreError::no_reply(),
        ];
        errors.map(|error| decide(&error, situation))
    }

    #[test]
    fn repeats_all_but_a_refusal_while_it_may_wait() {
        let expected = [Retry::Never, Retry::AfterDelay, Retry::AfterDelay, Retry::AfterDelay];
        assert_eq!(decisions(waiting()), expected);
        assert_eq!(decisions(Situation { wait_left: None, late_grants: 2, ..waiting() }), expected);
    }

    #[test]
    fn repeats_only_a_first_disconnect_without_a_wait() {
        let first =
            Situation { is_first_failure: true, wait_left: Some(Duration::ZERO), ..waiting() };
        assert_eq!(decisions(first), [Retry::Never, Retry::Never, Retry::AtOnce, Retry::Never]);
    }

    #[test]
    fn extends_the_outage_limit_only_for_timeouts() {
        let slow = Situation { outage: MS * 6_000, allowance: MS * 2_000, ..waiting() };
        assert_eq!(decide(&StoreError::no_reply(), slow), Retry::AfterDelay);
        assert_eq!(decide(&StoreError::not_executed("connection refused"), slow), Retry::Never);
    }

    #[test]
    fn gives_up_at_each_limit() {
        for situation in [
            Situation { wait_left: Some(MS * 100), ..waiting() },
            Situation { outage: MS * 5_000, wait_left: None, ..waiting() },
            Situation { late_grants: 3, ..waiting() },
        ] {
            assert_eq!(decisions(situation), [Retry::Never; 4], "{situation:?}");
        }
    }
}
