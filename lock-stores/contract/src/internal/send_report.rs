//! [`SendReport`]: what the sender of a connection reports back to the core about one claim.
//!
//! The core knows no connections, so the report travels with the claim. It answers two questions.
//!
//! **Was anything sent?** The manager releases the token of every dropped acquire, in case it has taken the lock. Under
//! overload, most of them were dropped while their request still stood in the queue of a connection. A release for each
//! would add load just when the store can least bear it, so the manager skips the release if nothing was sent.
//!
//! **Does the connection keep up with its records?** A call with `once` checks that [`Backpressure`] before its body.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::backpressure::Backpressure;

/// The report for one claim.
#[derive(Debug, Default)]
pub struct SendReport {
    /// How many requests were given to a sender.
    submitted: AtomicU64,
    /// How many of those were never sent.
    withdrawn: AtomicU64,
    /// The flag of the sender that got the first request.
    backpressure: OnceLock<Backpressure>,
}

impl SendReport {
    /// Whether the claim has made requests, and all of them were withdrawn. It is then certain that nothing was sent.
    ///
    /// Two zeros prove nothing: a custom store sends its requests without counting them.
    pub fn is_all_withdrawn(&self) -> bool {
        let withdrawn = self.withdrawn.load(Ordering::Relaxed);
        withdrawn > 0 && withdrawn == self.submitted.load(Ordering::Relaxed)
    }

    /// Whether any request was given to a sender.
    pub fn is_used(&self) -> bool {
        self.submitted.load(Ordering::Relaxed) > 0
    }

    /// Returns the flag of the claim's connection. A store without a sender has none.
    pub fn backpressure(&self) -> Option<&Backpressure> {
        self.backpressure.get()
    }

    /// Records that a request has entered the queue of a sender.
    pub fn note_submitted(&self, backpressure: &Backpressure) {
        self.backpressure.get_or_init(|| backpressure.clone());
        self.submitted.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a request has left that queue without being sent.
    pub fn note_withdrawn(&self) {
        self.withdrawn.fetch_add(1, Ordering::Relaxed);
    }
}
