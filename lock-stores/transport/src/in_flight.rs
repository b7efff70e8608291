//! [`InFlight`]: notices that an acquire has ended without a reply.
//!
//! The server may still execute such an acquire, so the backend has to remember its connection for the release. The
//! caller may be dropped at any await, so only a destructor can do that. An acquire with a reply touches no registry.

/// An acquire on its way. Dropping this without [`replied`](Self::replied) calls `if_unanswered`.
#[must_use = "the acquire counts as unanswered when this is dropped"]
pub struct InFlight<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> InFlight<F> {
    pub fn new(if_unanswered: F) -> Self {
        Self(Some(if_unanswered))
    }

    /// Ends the acquire with a known outcome.
    pub fn replied(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for InFlight<F> {
    fn drop(&mut self) {
        if let Some(if_unanswered) = self.0.take() {
            if_unanswered();
        }
    }
}
