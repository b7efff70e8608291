//! [`Health`]: whether a connection gets replies, and when it may be closed.
//!
//! ```text
//!          no reply within the limit           its replacement works, or the longest silence is over
//! Healthy ---------------------------> Suspect -----------------------------------------------------> GivenUp
//!         <---------------------------
//!                   a reply
//! ```
//!
//! A timeout alone never closes a connection. On a slow server, it would be closed just before its reply, and so would
//! each one after it. The sender finds the silence, the pool opens the replacement, and both report here.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// The state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    /// A reply is overdue. The connection is still read, and a replacement is tried alongside it.
    Suspect,
    /// Its requests have failed, and it is never used again.
    GivenUp,
}

/// Keeps the [`Health`] of one connection, and announces each change.
pub(crate) struct HealthCell {
    state: watch::Sender<Health>,
    is_replaced: AtomicBool,
    on_change: Box<dyn Fn(Health) + Send + Sync>,
}

impl HealthCell {
    pub(super) fn new(on_change: impl Fn(Health) + Send + Sync + 'static) -> Self {
        let state = watch::Sender::new(Health::Healthy);
        Self { state, is_replaced: AtomicBool::new(false), on_change: Box::new(on_change) }
    }

    pub(crate) fn get(&self) -> Health {
        *self.state.borrow()
    }

    /// Waits until the connection is no longer in this state.
    pub(crate) async fn leaves(&self, state: Health) {
        let _ = self.state.subscribe().wait_for(|current| *current != state).await;
    }

    /// Records that a reply is overdue.
    pub(crate) fn suspect(&self) {
        self.change(Health::Healthy, Health::Suspect);
        if self.is_replaced() {
            self.give_up();
        }
    }

    /// Records that new requests take another connection. Those in flight may still finish here. But as soon as one is
    /// overdue, they fail, so that their callers try the other connection.
    pub(super) fn replace(&self) {
        self.is_replaced.store(true, Ordering::SeqCst);
        self.give_up();
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::SeqCst)
    }

    /// Gives the connection up if it is suspect.
    pub(crate) fn give_up(&self) {
        self.change(Health::Suspect, Health::GivenUp);
    }

    pub(super) fn record_reply(&self) {
        self.change(Health::Suspect, Health::Healthy);
    }

    /// Records that the sender's task has ended. The transport is not notified, because it would blame the server.
    pub(super) fn record_end(&self) {
        self.state.send_replace(Health::GivenUp);
    }

    fn change(&self, from: Health, to: Health) {
        let change = |state: &mut Health| {
            let applies = *state == from;
            if applies {
                *state = to;
            }
            applies
        };
        if self.get() == from && self.state.send_if_modified(change) {
            (self.on_change)(to);
        }
    }
}

impl fmt::Debug for HealthCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}
