//! [`Contention`]: which locks were contended lately.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use crate::backend::redis::topology::slot::Slot;

/// How long a lock counts as contended after it was seen to be, in milliseconds.
const RECENT: u32 = 1_000;
/// Locks that share an entry count as contended together, which costs some microseconds at most.
const ENTRIES: usize = 1_024;

/// The locks that another client held or waited for when this manager last dealt with them.
///
/// A request for such a lock goes to the script at once. It would probably go there anyway, after a
/// `SET NX` that fails. And when a release leaves the lock free for clients that do not queue, a
/// `SET NX` of this manager would take their turn.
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

    /// Whether a lock was contended lately.
    pub(super) fn is_recent(&self, key: &str) -> bool {
        let last = self.entry(key).load(Ordering::Relaxed);
        last != 0 && self.now().wrapping_sub(last) < RECENT
    }

    fn entry(&self, key: &str) -> &AtomicU32 {
        &self.last[usize::from(Slot::of(key).number()) % ENTRIES]
    }

    /// Milliseconds since the start, which begin anew after 49 days.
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
