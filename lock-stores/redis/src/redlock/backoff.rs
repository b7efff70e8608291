//! The delays before a waiter's next round.
//!
//! Clients that ask at the same instant split the votes, and none gets a majority. So each delay is random over its
//! whole range, rather than a fixed time with a little jitter. The seed comes from the token, which is new in each
//! round.

use std::time::Duration;

use contract::internal::{Backoff, Jitter};

/// The upper bounds of the delays after lost rounds. They grow so that a crowd of waiters thins out, and stop at a
/// second so that a lost notification does not leave the lock idle for longer.
const AFTER_LOST_ROUND: Backoff =
    Backoff::doubling(Duration::from_millis(50), Duration::from_secs(1));
/// The upper bound of the delay after a notification. It gives the release time to reach the other servers, and keeps
/// the waiters of different processes from asking at the same instant.
const NOTIFIED: Duration = Duration::from_millis(2);

/// Returns the delay after a lost round; the first has the number 0. It is at most a third of the ttl, because no
/// notification comes when a lease expires, and a short lease should not be followed by a long idle time.
pub(super) fn after(round: u32, ttl: Duration, seed: u64) -> Duration {
    Jitter::new(seed).up_to(AFTER_LOST_ROUND.delay(round).min(ttl / 3))
}

/// Returns the delay after a notification that the lock was released.
pub(super) fn after_notification(seed: u64) -> Duration {
    // Rotated, so that this delay is independent of the one that `after` has drawn from the same seed.
    Jitter::new(seed.rotate_left(32)).up_to(NOTIFIED)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn delays_are_random_and_their_limits_grow() {
        let longest = |round, ttl| (0..10_000).map(|seed| after(round, ttl, seed)).max().unwrap();
        let about =
            |delay: Duration, limit: u32| delay <= MS * limit && delay > MS * limit * 9 / 10;
        for (round, limit) in [(0, 50), (1, 100), (2, 200), (4, 800), (5, 1_000), (99, 1_000)] {
            assert!(about(longest(round, MS * 30_000), limit), "{round}");
        }
        assert!(about(longest(99, MS * 600), 200));
        let sum: Duration = (0..10_000).map(|seed| after(0, MS * 600, seed)).sum();
        assert!(sum > MS * 240_000 && sum < MS * 260_000, "{sum:?}");
        assert!((0..10_000).all(|seed| after_notification(seed) <= NOTIFIED));
    }
}
