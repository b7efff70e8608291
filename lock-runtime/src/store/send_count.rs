//! [`SendCount`]: whether a claim may have left anything in its store.
//!
//! The manager releases the token of every dropped acquire, in case it has taken the lock. Under overload, most of
//! them were dropped while their request still stood in the queue of a connection. A release for each would add load
//! just when the store can least bear it, so the sender counts here, and the manager skips the release if nothing
//! was sent.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::backpressure::Backpressure;

/// Counts the requests of a claim that were given to a sender, and those that it never sent.
#[derive(Debug, Default)]
pub(crate) struct SendCount {
    submitted: AtomicU64,
    withdrawn: AtomicU64,
    /// That of the sender which got the first request.
    backpressure: OnceLock<Backpressure>,
}

impl SendCount {
    /// Whether the claim has made requests, and all of them were withdrawn. It is then certain that nothing was sent.
    ///
    /// Two zeros prove nothing: a custom store sends its requests without counting them.
    pub(crate) fn is_all_withdrawn(&self) -> bool {
        let withdrawn = self.withdrawn.load(Ordering::Relaxed);
        withdrawn > 0 && withdrawn == self.submitted.load(Ordering::Relaxed)
    }

    /// Returns the flag of the claim's connection. A store without a sender has none.
    pub(crate) fn backpressure(&self) -> Option<&Backpressure> {
        self.backpressure.get()
    }

    /// Records that a request has entered the queue of a sender.
    pub(crate) fn note_submitted(&self, backpressure: &Backpressure) {
        self.backpressure.get_or_init(|| backpressure.clone());
        self.submitted.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a request has left that queue without being sent.
    pub(crate) fn note_withdrawn(&self) {
        self.withdrawn.fetch_add(1, Ordering::Relaxed);
    }
}
