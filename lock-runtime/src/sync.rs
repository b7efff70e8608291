//! Tools for tasks and threads: mutexes that survive a panic, the clock of timers, and jitter.

#![allow(unreachable_pub, clippy::must_use_candidate, reason = "public for the model only")]

use std::cell::Cell;
use std::panic;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::runtime;

use crate::token::Token;

/// Returns the current runtime, or the reason why Tokio's timers would panic here.
pub(crate) fn runtime_with_timers() -> Result<runtime::Handle, &'static str> {
    thread_local! {
        /// The runtime that was checked last, and whether it has timers.
        static CHECKED: Cell<Option<(runtime::Id, bool)>> = const { Cell::new(None) };
    }
    let runtime = runtime::Handle::try_current()
        .map_err(|_| "this needs a Tokio runtime, and none is running here")?;
    let has_timers = match CHECKED.get() {
        Some((id, has_timers)) if id == runtime.id() => has_timers,
        // The panic is the only way in which Tokio reports this.
        _ => panic::catch_unwind(|| drop(tokio::time::sleep(Duration::ZERO))).is_ok(),
    };
    CHECKED.set(Some((runtime.id(), has_timers)));
    has_timers
        .then_some(runtime)
        .ok_or("this Tokio runtime has no timers; build it with `enable_all()`")
}

/// Locks a mutex even if another thread panicked while it held it, because other leases still have to be
/// renewed. Such a panic may lose the change that was being made.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The current time on the clock of Tokio's timers: the monotonic clock, unless a test has paused it.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Whether a test has paused the clock of the current runtime, or has set it forward.
pub(crate) fn is_paused() -> bool {
    let before = Instant::now();
    let timer = now();
    timer < before || timer > Instant::now()
}

/// A message about a timeout. While a test has paused the clock, every timeout ends at once.
pub(crate) fn timed_out(what: &str) -> String {
    let cause = if is_paused() { ", because Tokio's clock is paused" } else { "" };
    format!("{what} in time{cause}")
}

/// A reproducible sequence of random parts of durations (xorshift64). Spreads requests over time;
/// not for secrets. A seed of zero yields no jitter.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Jitter(u64);

impl Jitter {
    /// A sequence that differs from call to call.
    pub(crate) fn random() -> Self {
        Self::new(Token::random().map_or(0, |token| token.seed()))
    }

    /// A sequence that depends on the seed only.
    pub fn new(seed: u64) -> Self {
        // Mixed, because seeds that differ in a few bits would yield similar first parts.
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// A random part of `limit`.
    pub(crate) fn up_to(&mut self, limit: Duration) -> Duration {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        let [high, low, ..] = self.0.to_be_bytes();
        limit.saturating_mul(u32::from(u16::from_be_bytes([high, low]))) / u32::from(u16::MAX)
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
