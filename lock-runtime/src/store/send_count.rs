//! [`SendCount`]: whether a claim may have left anything in its store.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the requests of a claim that were given to a sender, and those that it never sent.
#[derive(Debug, Default)]
pub(crate) struct SendCount {
    submitted: AtomicU64,
    withdrawn: AtomicU64,
}

impl SendCount {
    /// Whether it is certain that nothing was sent. It never is for a store that does not count.
    pub(crate) fn is_empty(&self) -> bool {
        let withdrawn = self.withdrawn.load(Ordering::Relaxed);
        withdrawn > 0 && withdrawn == self.submitted.load(Ordering::Relaxed)
    }
}

impl SendCount {
    pub(crate) fn note_submitted(&self) {
        self.submitted.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn note_withdrawn(&self) {
        self.withdrawn.fetch_add(1, Ordering::Relaxed);
    }
}
