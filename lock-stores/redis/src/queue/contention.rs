//! [`Contention`]: which locks were contended lately.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

/// How long a lock counts as contended after it was seen to be, in milliseconds.
const RECENT: u32 = 1_000;
/// The size of the table, which is fixed so that memory does not grow with the number of keys. Locks that share an
/// entry count as contended together. That is harmless: the script is always correct, only some microseconds slower.
const ENTRIES: usize = 1_024;

/// The locks that another client held or waited for when this manager last used them.
///
/// An acquire of such a lock skips `SET NX`, for two reasons. That command would probably fail, and waste a round trip.
/// And when a release leaves a gap for clients that do not queue (see `lua/queue.lua`), it would succeed, and take the
/// lock both from those clients and from the waiters.
#[derive(Debug)]
pub(super) struct Contention {
    start: Instant,
    /// When the locks of an entry were last contended, in milliseconds; 0: not yet.
    last: Box<[AtomicU32]>,
}

impl Contention {
    pub(super) fn new() -> Self {
        Self { start: Instant::now(), last: (0..ENTRIES).map(|_| AtomicU32::new(0)).collect() }
    }

    /// Records that a lock is contended.
    pub(super) fn note(&self, key: &str) {
        self.entry(key).store(self.now(), Ordering::Relaxed);
    }

    /// Returns whether a lock was contended lately.
    pub(super) fn is_recent(&self, key: &str) -> bool {
        let last = self.entry(key).load(Ordering::Relaxed);
        last != 0 && self.now().wrapping_sub(last) < RECENT
    }

    fn entry(&self, key: &str) -> &AtomicU32 {
        // Every acquire of a free lock computes this, and a collision is harmless (see `ENTRIES`). So a simple hash is
        // enough, and a better one would only slow the fast path down.
        let hash =
            key.bytes().fold(0_usize, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        &self.last[hash % ENTRIES]
    }

    /// Returns the milliseconds since the start. They wrap after 49 days, and are never 0, which stands for "not yet".
    #[expect(clippy::cast_possible_truncation, reason = "differences are exact nevertheless")]
    fn now(&self) -> u32 {
        (self.start.elapsed().as_millis() as u32).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembers_a_contended_lock() {
        let contention = Contention::new();
        assert!(!contention.is_recent("a"));
        contention.note("a");
        assert!(contention.is_recent("a") && !contention.is_recent("b"));
    }
}
