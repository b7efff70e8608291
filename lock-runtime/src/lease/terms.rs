//! [`Terms`]: the durations of a lease, their limits, and how long a lease is valid.

#![allow(unreachable_pub, clippy::must_use_candidate, reason = "public for the model only")]

use std::time::Duration;

/// Shortest ttl of a lease with renewal: below it, there is no room for two retries of a failed
/// renewal.
const MIN_TTL: Duration = Duration::from_millis(250);
/// Shortest ttl of a lease without renewal. [`validity`] takes about half of it.
const MIN_TTL_UNRENEWED: Duration = Duration::from_millis(100);
/// Upper bound of all durations except `wait`. A longer one is almost certainly a wrong unit, and a crashed holder
/// would keep its lock for that long.
const MAX_DURATION: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns for how long a holder may act after its request was sent. With a ttl of 30 s, that is 28.2 s.
///
/// Two margins come off the ttl. The server's clock may run up to 1 % faster than ours, and it rounds to milliseconds.
/// And a body does not stop the instant its deadline passes: its task has to be woken and dropped, for which 5 %, and
/// at least 50 ms, are set aside.
pub fn validity(ttl: Duration) -> Duration {
    let clocks = ttl / 100 + Duration::from_millis(2);
    let stopping = (ttl / 20).max(Duration::from_millis(50));
    ttl.saturating_sub(clocks + stopping)
}

/// The requested properties of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Terms {
    /// How long the lease lives without renewal.
    pub ttl: Duration,
    /// Whether the lease is renewed.
    pub renew: bool,
    /// Upper bound of the whole hold.
    pub max_hold: Option<Duration>,
    /// How long the key stays taken at least; unused by the state machine.
    pub min_hold: Duration,
}

impl Terms {
    /// The first duration that is out of range or contradicts another one, if any.
    pub fn error(&self) -> Option<String> {
        let Self { ttl, renew, max_hold, min_hold } = *self;
        Some(if renew && ttl < MIN_TTL {
            format!(
                "a ttl of {ttl:?} leaves no time for a renewal; \
                 the minimum is {MIN_TTL:?}, or {MIN_TTL_UNRENEWED:?} without renewal"
            )
        } else if ttl < MIN_TTL_UNRENEWED {
            format!("a ttl of {ttl:?} is too short; the minimum is {MIN_TTL_UNRENEWED:?}")
        } else if ttl > MAX_DURATION {
            format!("a ttl of {ttl:?} is longer than 24 hours")
        } else if max_hold == Some(Duration::ZERO) {
            "a `max_hold` of zero leaves no time to hold the lock".into()
        } else if max_hold.is_some_and(|limit| limit > MAX_DURATION) {
            "`max_hold` is longer than 24 hours".into()
        } else if max_hold.is_some_and(|limit| limit < min_hold) {
            "`min_hold` is longer than `max_hold`".into()
        } else if ttl < min_hold {
            // If the holder crashed, the key would expire before `min_hold` is over.
            "`min_hold` is longer than `ttl`".into()
        } else {
            return None;
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const DAY: Duration = Duration::from_secs(86_400);

    /// Returns what is wrong with a lease that is renewed.
    fn error(ttl: Duration, max_hold: Option<Duration>, min_hold: Duration) -> Option<String> {
        Terms { ttl, renew: true, max_hold, min_hold }.error()
    }

    /// Returns what is wrong with a lease that is not renewed.
    fn error_unrenewed(ttl: Duration) -> Option<String> {
        Terms { ttl, renew: false, max_hold: None, min_hold: Duration::ZERO }.error()
    }

    #[test]
    fn accepts_the_shortest_and_the_longest_durations() {
        assert_eq!(error_unrenewed(MS * 100), None);
        assert_eq!(error(MS * 250, Some(MS), MS), None);
        assert_eq!(error(DAY, Some(DAY), DAY), None);
    }

    #[test]
    fn names_the_duration_that_is_out_of_range() {
        for (error, expected) in [
            (error(MS * 249, None, Duration::ZERO), "leaves no time for a renewal"),
            (error_unrenewed(MS * 99), "the minimum is 100ms"),
            (error(DAY + MS, None, Duration::ZERO), "a ttl of 86400.001s is longer than 24 hours"),
            (error(DAY, Some(Duration::ZERO), Duration::ZERO), "`max_hold` of zero"),
            (error(DAY, Some(DAY + MS), Duration::ZERO), "`max_hold` is longer than 24 hours"),
            (error(DAY, Some(MS), MS * 2), "`min_hold` is longer than `max_hold`"),
            (error(MS * 250, None, MS * 251), "`min_hold` is longer than `ttl`"),
        ] {
            let error = error.unwrap();
            assert!(error.contains(expected), "{error}");
        }
    }
}
