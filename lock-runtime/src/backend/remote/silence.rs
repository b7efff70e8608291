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

/// The [`Silence`] of a server, as one of its connections sees it.
#[cfg(any(feature = "etcd", feature = "postgres", feature = "zookeeper"))]
#[derive(Debug, Clone)]
pub(crate) struct SilenceWatch {
    silence: std::sync::Arc<Silence>,
    /// Cancelled when any connection finds the server silent after this one was opened.
    pub(crate) reported: CancellationToken,
}

#[cfg(any(feature = "etcd", feature = "postgres", feature = "zookeeper"))]
impl SilenceWatch {
    /// Records that the server has completed the handshake of a new connection.
    pub(crate) fn connected(silence: &std::sync::Arc<Silence>) -> Self {
        silence.clear();
        Self { silence: std::sync::Arc::clone(silence), reported: silence.next_report() }
    }

    /// Returns a token that only a future report cancels. With a single host, a connection stays in use after a report,
    /// and its `reported` is then cancelled for good.
    #[cfg(feature = "postgres")]
    pub(crate) fn next_report(&self) -> CancellationToken {
        self.silence.next_report()
    }

    /// Reports the server as silent, unless this connection is out of date already. The server may be back by then, and
    /// a second report would end the connections that have replaced this one.
    pub(crate) fn report(&self) {
        if !self.reported.is_cancelled() {
            self.silence.report();
        }
    }
}

#[cfg(all(test, any(feature = "etcd", feature = "postgres", feature = "zookeeper")))]
mod tests {
    use super::*;

    #[test]
    fn late_report_spares_a_newer_connection() {
        let silence = std::sync::Arc::default();
        let [first, second] = [(); 2].map(|()| SilenceWatch::connected(&silence));
        first.report();
        assert!(silence.is_known() && second.reported.is_cancelled());
        let newer = SilenceWatch::connected(&silence);
        second.report();
        assert!(!silence.is_known() && !newer.reported.is_cancelled());
    }
}
