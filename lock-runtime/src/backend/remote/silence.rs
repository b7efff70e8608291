//! [`Silence`]: what a manager knows about the silence of one server.
//!
//! A manager has several connections to a server: one for each runtime or session, and those of its subscriptions. Each
//! would need a timeout of its own to find the server silent, and a subscription has none. So the first connection that
//! finds out reports it here, and the others stop waiting.

use std::mem;
use std::sync::Mutex;

use tokio_util::sync::CancellationToken;

use crate::sync::lock;

/// Whether a server is known to be silent.
#[derive(Debug, Default)]
pub(crate) struct Silence(Mutex<SilenceState>);

#[derive(Debug, Default)]
struct SilenceState {
    is_known: bool,
    next_report: CancellationToken,
}

impl Silence {
    /// Records that the server has not replied in time.
    pub(crate) fn report(&self) {
        let mut state = lock(&self.0);
        state.is_known = true;
        let reported = mem::take(&mut state.next_report);
        drop(state);
        reported.cancel();
    }

    /// Records that the server has replied.
    pub(crate) fn clear(&self) {
        lock(&self.0).is_known = false;
    }

    /// Whether the server was found silent, and has not replied since.
    pub(crate) fn is_known(&self) -> bool {
        lock(&self.0).is_known
    }

    /// Returns a token that the next report cancels. Cancelling it by other means affects no other token.
    pub(crate) fn next_report(&self) -> CancellationToken {
        lock(&self.0).next_report.child_token()
    }

    /// Waits until the server is known to be silent.
    #[cfg(feature = "redis")]
    pub(crate) async fn known(&self) {
        // Taken before the check, so that a report between the two is not missed.
        let reported = self.next_report();
        if !self.is_known() {
            reported.cancelled().await;
        }
    }
}
