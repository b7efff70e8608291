//! [`Silence`]: what a manager knows about the silence of one server.
//!
//! A manager has several connections to a server: one for each runtime or session, and those of its subscriptions. Each
//! would need a timeout of its own to find the server silent, and a subscription has none. So they share two findings:
//!
//! - A reply is overdue. New connections then prefer other servers, and the open ones are left alone.
//! - A connection was given up. The others that were open when it fell silent then look for a replacement too.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;

use super::health::Health;

/// Whether a server is known to be silent.
#[derive(Debug, Default)]
pub struct Silence(watch::Sender<SilenceState>);

#[derive(Debug, Default)]
struct SilenceState {
    is_known: bool,
    /// When the server was last found silent, after it had replied.
    found_at: Option<Instant>,
    /// The connections that were opened before this should move.
    move_before: Option<Instant>,
}

impl Silence {
    /// Records that the server has not replied in time.
    pub fn report(&self) {
        if !self.is_known() {
            self.0.send_modify(|state| {
                (state.is_known, state.found_at) = (true, Some(Instant::now()));
            });
        }
    }

    /// Records that the silence that was last reported has made us leave the server, or a connection to it.
    pub fn confirm(&self) {
        self.0.send_modify(|state| state.move_before = state.found_at);
    }

    /// Records that the server has replied.
    pub fn clear(&self) {
        if self.is_known() {
            self.0.send_modify(|state| state.is_known = false);
        }
    }

    /// Whether the server was found silent, and has not replied since.
    pub fn is_known(&self) -> bool {
        self.0.borrow().is_known
    }

    /// Waits until the server is known to be silent.
    pub async fn known(&self) {
        let _ = self.0.subscribe().wait_for(|state| state.is_known).await;
    }
}

/// The [`Silence`] of a server, as one of its connections sees it.
#[derive(Debug, Clone)]
pub struct SilenceWatch {
    silence: Arc<Silence>,
    opened: Instant,
}

impl SilenceWatch {
    /// Records that the server has completed the handshake of a new connection.
    pub fn connected(silence: &Arc<Silence>) -> Self {
        silence.clear();
        Self { silence: Arc::clone(silence), opened: Instant::now() }
    }

    /// Returns a watch that ignores all silences reported so far.
    pub fn renewed(&self) -> Self {
        Self { opened: Instant::now(), ..self.clone() }
    }

    /// Shares a change of this connection's health, unless the connection is out of date already. The server may be
    /// back by then, and a second report would move the connections that have replaced this one.
    pub fn share(&self, health: Health) {
        match health {
            Health::Healthy => self.silence.clear(),
            _ if self.should_move() => {}
            Health::Suspect => self.silence.report(),
            Health::GivenUp => self.silence.confirm(),
        }
    }

    /// Whether a connection fell silent while this one was open, and has since been given up.
    pub fn should_move(&self) -> bool {
        self.silence.0.borrow().move_before > Some(self.opened)
    }

    /// Waits until any connection finds a reply overdue, while this one is open.
    pub async fn suspected(&self) {
        let _ =
            self.silence.0.subscribe().wait_for(|state| state.found_at > Some(self.opened)).await;
    }

    /// Waits until this connection [should move](Self::should_move).
    pub async fn moved(&self) {
        let _ = self
            .silence
            .0
            .subscribe()
            .wait_for(|state| state.move_before > Some(self.opened))
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_report_spares_a_newer_connection() {
        let silence = Arc::default();
        let [first, second] = [(); 2].map(|()| SilenceWatch::connected(&silence));
        first.share(Health::Suspect);
        assert!(silence.is_known() && !second.should_move());
        let newer = SilenceWatch::connected(&silence);
        first.share(Health::GivenUp);
        assert!(second.should_move());
        second.share(Health::Suspect);
        second.share(Health::GivenUp);
        assert!(!silence.is_known() && !newer.should_move());
    }
}
