//! [`Jitter`]: random parts of durations, and random numbers that spread clients over hosts.

use std::time::Duration;

use super::clock::is_paused;

/// A reproducible sequence of random parts of durations (xorshift64). Spreads requests over time;
/// not for secrets. A seed of zero yields no jitter.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Jitter(u64);

impl Jitter {
    /// A sequence that differs from call to call. On a paused clock, there is no jitter, so that a test takes the same
    /// steps in each run.
    pub fn random() -> Self {
        #[cfg(feature = "internals")]
        if let Some(bits) = crate::internal::simulated::random_bits() {
            return Self::new(bits);
        }
        Self::new(if is_paused() { 0 } else { getrandom::u64().unwrap_or(0) })
    }

    /// A sequence that depends on the seed only.
    pub fn new(seed: u64) -> Self {
        // Mixed, because seeds that differ in a few bits would yield similar first parts.
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// A random part of `limit`.
    pub fn up_to(&mut self, limit: Duration) -> Duration {
        limit.saturating_mul(u32::from(self.number())) / u32::from(u16::MAX)
    }

    /// A random number.
    pub fn number(&mut self) -> u16 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        let [high, low, ..] = self.0.to_be_bytes();
        u16::from_be_bytes([high, low])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_evenly_distributed_parts() {
        let limit = Duration::from_millis(100);
        let parts: Vec<_> = (1..=10_000).map(|seed| Jitter::new(seed).up_to(limit)).collect();
        assert!(parts.iter().all(|part| *part <= limit));
        assert!(parts.iter().max() > Some(&(limit * 99 / 100)));
        let mean = parts.iter().sum::<Duration>() / 10_000;
        assert!(mean > limit * 48 / 100 && mean < limit * 52 / 100, "{mean:?}");
    }

    #[test]
    fn draws_nothing_from_seed_zero() {
        assert_eq!(Jitter::new(0).up_to(Duration::from_secs(1)), Duration::ZERO);
    }
}
