//! [`Outage`]: logs one line when a server can be reached again.
//!
//! Calls, renewals and probes warn of an outage, each in its own words. Without this line, those warnings would just
//! stop, which looks the same as a service that has stopped asking.

use std::sync::Mutex;
use std::time::Instant;

use contract::internal::{lock, now};

/// Whether connecting to a server has failed. All its connections share this, so that only the first to work logs it.
#[derive(Debug, Default)]
pub(super) struct Outage(Mutex<OutageState>);

#[derive(Debug, Default)]
struct OutageState {
    unreachable_since: Option<Instant>,
    reached_at: Option<Instant>,
}

impl Outage {
    /// Records that a wait for a connection has failed. `began` is the start of that wait.
    pub(super) fn record_failure(&self, began: Instant) {
        let mut state = lock(&self.0);
        // An attempt from the time of the outage may time out after another one has succeeded. That is no new outage.
        if state.reached_at.is_none_or(|reached| reached <= began) {
            state.unreachable_since.get_or_insert(began);
        }
    }

    /// Records that a connection works, and logs it if that ends an outage.
    pub(super) fn record_success(&self, server: &str) {
        let mut state = lock(&self.0);
        let since = state.unreachable_since.take();
        state.reached_at = Some(now());
        // Outside the mutex, because logging runs the application's `tracing` subscriber.
        drop(state);
        if let Some(since) = since {
            tracing::info!(server, after = ?(now() - since), "the server can be reached again");
        }
    }
}
