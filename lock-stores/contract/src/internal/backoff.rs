//! [`Backoff`]: how long to wait before the next try.
//!
//! It gives a loop delays that grow, or that have jitter. A loop that needs neither sleeps for a plain `Duration`.
//! Either way, the constant stands beside the loop that uses it, with the reason for its value.

use std::time::Duration;

use crate::internal::jitter::Jitter;

/// Delays that double from one retry to the next, up to a longest one.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
}

impl Backoff {
    /// Returns a backoff that begins with `first`, and doubles until it reaches `longest`.
    pub const fn doubling(first: Duration, longest: Duration) -> Self {
        Self { first, longest }
    }

    /// Returns a backoff that does not grow, for use with [`jittered`](Self::jittered).
    pub const fn constant(delay: Duration) -> Self {
        Self::doubling(delay, delay)
    }

    /// Returns the delay before a retry. The first retry has the number 0.
    pub fn delay(self, retry: u32) -> Duration {
        let doubled = 2_u32.checked_pow(retry).map(|factor| self.first.saturating_mul(factor));
        doubled.map_or(self.longest, |delay| delay.min(self.longest))
    }

    /// Returns the delay plus a random part of up to half of it. Without that part, clients that have failed together
    /// would all come back at the same instant.
    pub fn jittered(self, retry: u32) -> Duration {
        let delay = self.delay(retry);
        delay + Jitter::random().up_to(delay / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn doubles_up_to_the_longest_delay() {
        let backoff = Backoff::doubling(MS * 20, MS * 100);
        let delays = [0, 1, 2, 3, 31, u32::MAX].map(|retry| backoff.delay(retry).as_millis());
        assert_eq!(delays, [20, 40, 80, 100, 100, 100]);
    }

    #[test]
    fn adds_up_to_half_as_jitter() {
        let delays: Vec<_> = (0..1_000).map(|_| Backoff::constant(MS * 100).jittered(0)).collect();
        assert!(delays.iter().all(|delay| (MS * 100..=MS * 150).contains(delay)));
        assert!(delays.iter().any(|delay| *delay < MS * 110));
        assert!(delays.iter().any(|delay| *delay > MS * 140));
    }
}
