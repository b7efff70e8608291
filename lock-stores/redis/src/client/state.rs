//! [`ConnectionState`]: what is known about one connection and its server.
//!
//! It stands apart from `Connection`, because the handshake, the receiver of push messages and the transport all need
//! it before the connection exists. Two things that make a connection unusable are recorded here: it is *broken*
//! (closed, or given up because of a reply), or *stale* (the sentinels have replaced its server). Its socket is then
//! [reset](transport::socket) when it is closed.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, lock};
use redis::RedisError;
use tokio::sync::Notify;
use transport::socket::Sockets;

use super::SingleFlight;
use super::config::{Approval, Config, Epoch};
use super::error::{self, Cause, after_sending};
use super::replication::Unacknowledged;

/// What all users of a connection share.
#[derive(Debug)]
pub(super) struct ConnectionState {
    pub(super) id: usize,
    pub(super) address: String,
    /// The epoch in which the connection was opened.
    pub(super) epoch: Epoch,
    pub(super) config: Arc<Config>,
    pub(super) approval: Arc<Approval>,
    pub(super) is_resp3: bool,
    /// Empty if the `redis` crate has opened the [socket](super::socket).
    pub(super) sockets: Sockets,
    pub(super) opened: Instant,
    broken: AtomicBool,
    /// Whether the socket has failed. `broken` is also set for an open one, such as that to a demoted master.
    closed: AtomicBool,
    /// Whether a reply did not fit its request.
    out_of_step: AtomicBool,
    disconnected: Notify,
    last_reply: Mutex<Instant>,
    pub(super) unacknowledged: Mutex<Unacknowledged>,
    /// The addresses of the scripts that were called on this connection; a list, because there are few.
    called: Mutex<Vec<usize>>,
    unsharded: AtomicBool,
    /// The channel of this connection.
    pub(super) inbox: String,
    /// Whether push messages arrive, or why they do not; unknown until the first subscription.
    pub(super) push: OnceLock<Result<(), String>>,
    pub(super) subscribing: SingleFlight<()>,
    /// Notified when the message that the handshake has published arrives.
    pub(super) trial_arrived: Notify,
}

/// The right to send a `WAIT` together with one write. The request owns it, not the caller: the `WAIT` of a dropped
/// call still blocks the connection, and if the drop freed the reservation, further ones would pile up behind it. Other
/// calls never wait for this `WAIT`, because its caller may stop polling.
#[derive(Debug)]
pub(super) struct ReservedWait(Arc<ConnectionState>);

impl ReservedWait {
    /// Returns `None` while another `WAIT` is pending.
    pub(super) fn new(state: &Arc<ConnectionState>) -> Option<Self> {
        let mut unacknowledged = lock(&state.unacknowledged);
        let is_free = !unacknowledged.is_waiting && !unacknowledged.is_reserved;
        unacknowledged.is_reserved |= is_free;
        is_free.then(|| Self(Arc::clone(state)))
    }
}

impl Drop for ReservedWait {
    fn drop(&mut self) {
        lock(&self.0.unacknowledged).is_reserved = false;
    }
}

impl ConnectionState {
    pub(super) fn new(config: Arc<Config>, address: String, epoch: Epoch, is_resp3: bool) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let id = NEXT.fetch_add(1, Ordering::Relaxed);
        let no_push = || Err("the connection uses RESP2".to_owned()).into();
        Self {
            id,
            approval: config.approvals.of(&address),
            address,
            epoch,
            inbox: format!("{}:{id}", config.client_name),
            config,
            is_resp3,
            sockets: Sockets::default(),
            opened: Instant::now(),
            broken: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            out_of_step: AtomicBool::new(false),
            disconnected: Notify::new(),
            last_reply: Mutex::new(Instant::now()),
            unacknowledged: Mutex::new(Unacknowledged::default()),
            called: Mutex::new(Vec::new()),
            unsharded: AtomicBool::new(false),
            push: if is_resp3 { OnceLock::new() } else { no_push() },
            subscribing: SingleFlight::default(),
            trial_arrived: Notify::new(),
        }
    }

    /// Whether this is the first call of `script` on this connection.
    pub(super) fn is_first_call(&self, script: &str) -> bool {
        let mut called = lock(&self.called);
        // Scripts are statics, so their addresses identify them without comparing the code.
        let address = script.as_ptr().addr();
        let is_first = !called.contains(&address);
        if is_first {
            called.push(address);
        }
        is_first
    }

    /// Records that the server has lost its scripts.
    pub(super) fn forget_scripts(&self) {
        lock(&self.called).clear();
    }

    pub(super) fn is_unsharded(&self) -> bool {
        self.unsharded.load(Ordering::Relaxed)
    }

    pub(super) fn set_unsharded(&self, is_unsharded: bool) {
        self.unsharded.store(is_unsharded, Ordering::Relaxed);
    }

    pub(super) fn record_reply(&self) {
        *lock(&self.last_reply) = Instant::now();
    }

    pub(super) fn silent_for(&self) -> Duration {
        lock(&self.last_reply).elapsed()
    }

    /// Records what an error says about the connection, and classifies it.
    pub(super) fn record_error(&self, error: &RedisError) -> StoreError {
        if error::breaks_connection(error) {
            self.closed.fetch_or(error.is_io_error(), Ordering::Release);
            self.disconnect();
        }
        let error = after_sending(error);
        // Only the URL of a cluster lets requests follow a redirection. With any other, a retry gets the same reply.
        if !self.config.is_cluster && matches!(error.find_cause(), Some(Cause::Moved(_))) {
            return error.with_variant(StoreError::Refused);
        }
        error
    }

    /// Records that a reply did not fit its request. Replies are matched to requests only by their order, so after one
    /// too many or too few, each of the following ones would be taken for the reply to another request.
    pub(super) fn record_misfit(&self) {
        self.out_of_step.store(true, Ordering::Release);
        self.disconnect();
    }

    /// Records that the connection is broken.
    pub(super) fn disconnect(&self) {
        self.sockets.reset_on_close(true);
        self.broken.store(true, Ordering::Release);
        self.wake_waiters();
    }

    /// Ends the waits for a push message, because the connection is broken or silent. After a failover, its waiters
    /// would otherwise not ask the new master until their next poll, and lose their positions there.
    pub(super) fn wake_waiters(&self) {
        self.disconnected.notify_waiters();
    }

    pub(super) fn is_usable(&self) -> bool {
        if self.is_stale() {
            self.sockets.reset_on_close(true);
            return false;
        }
        !self.broken.load(Ordering::Acquire)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Waits until the connection is broken or stale, or falls silent.
    pub(super) async fn unusable(&self) {
        let Self { epoch, disconnected, broken, .. } = self;
        let mut newest_epoch = self.config.newest_epoch.clone();
        let stale = async {
            if newest_epoch.wait_for(|newest| epoch != newest).await.is_err() {
                std::future::pending::<()>().await; // the sentinels are gone, and the manager with them
            }
        };
        // Created before the flag is read, so that a disconnect between the two is not missed.
        let disconnected = disconnected.notified();
        if !broken.load(Ordering::Acquire) {
            tokio::select! {
                () = disconnected => {}
                () = stale => {}
            }
        }
    }

    /// Whether the server was demoted after the connection was made.
    fn is_stale(&self) -> bool {
        self.epoch != *self.config.newest_epoch.borrow()
    }

    /// Fails if replies no longer count: one did not fit its request, or the server is no longer the master.
    pub(super) fn check_trust(&self) -> Result<(), StoreError> {
        if self.out_of_step.load(Ordering::Acquire) {
            return Err(StoreError::disconnected("a reply of the server did not fit its request"));
        }
        if self.is_stale() {
            self.sockets.reset_on_close(true);
            let Self { address, .. } = self;
            return Err(StoreError::disconnected(format!("{address} is no longer the master")));
        }
        Ok(())
    }
}
