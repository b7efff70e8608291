//! [`State`]: what is known about one connection and its server.

use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use redis::RedisError;
use tokio::sync::Notify;

use super::SingleFlight;
use super::compare_delete::CompareDelete;
use super::config::Config;
use super::error::{self, after_sending};
use super::replication::Unacknowledged;
use crate::store::StoreError;
use crate::sync::lock;

/// How many renewals in a row may be late before a connection is replaced. A short lease cannot wait until the
/// connection counts as stalled.
const MAX_LATE: u32 = 2;

/// What all users of a connection share.
#[derive(Debug)]
pub(super) struct State {
    pub(super) id: usize,
    pub(super) address: String,
    /// The failover epoch of the server; 0 without sentinels.
    pub(super) epoch: u64,
    pub(super) config: Arc<Config>,
    pub(super) is_resp3: bool,
    broken: AtomicBool,
    disconnected: Notify,
    silence: Mutex<Silence>,
    /// How long the last batch of renewals took; at first, the introduction.
    pub(super) pace: Mutex<Duration>,
    pub(super) unacknowledged: Mutex<Unacknowledged>,
    /// The scripts that were called on this connection; a list, because there are few.
    called: Mutex<Vec<&'static str>>,
    pub(super) compare_delete: CompareDelete,
    unsharded: AtomicBool,
    /// The channel of this connection.
    pub(super) inbox: String,
    /// Whether push messages arrive, or why they do not; unknown until the first subscription.
    pub(super) push: OnceLock<Result<(), String>>,
    pub(super) subscribing: SingleFlight<()>,
}

/// The `WAIT` that is sent together with one write. It travels with the request, because a dropped call does not
/// stop it. Other calls do not depend on it, because the future of this one may not be polled.
#[derive(Debug)]
pub(super) struct ReservedWait(Arc<State>);

impl ReservedWait {
    /// Returns `None` while another `WAIT` is pending.
    pub(super) fn new(state: &Arc<State>) -> Option<Self> {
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

/// The time since the last reply.
#[derive(Debug)]
struct Silence {
    since: Instant,
    /// How many renewals were sent in this time, and are late.
    late: u32,
}

impl State {
    pub(super) fn new(config: Arc<Config>, address: String, epoch: u64, is_resp3: bool) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let id = NEXT.fetch_add(1, Ordering::Relaxed);
        let (broken, disconnected, pace, unacknowledged, called, unsharded) = Default::default();
        let no_push = || Err("the connection uses RESP2".to_owned()).into();
        Self {
            id,
            address,
            epoch,
            inbox: format!("{}:{id}", config.client_name),
            config,
            is_resp3,
            broken,
            disconnected,
            silence: Mutex::new(Silence { since: Instant::now(), late: 0 }),
            pace,
            unacknowledged,
            called,
            compare_delete: CompareDelete::unknown(),
            unsharded,
            push: if is_resp3 { OnceLock::new() } else { no_push() },
            subscribing: SingleFlight::default(),
        }
    }

    /// Whether this is the first time that push messages do not arrive, for all connections of the manager.
    pub(super) fn is_first_without_push(&self) -> bool {
        !self.config.warned_no_push.swap(true, Ordering::Relaxed)
    }

    /// Whether this is the first call of `script` on this connection.
    pub(super) fn is_first_call(&self, script: &'static str) -> bool {
        let mut called = lock(&self.called);
        let is_first = called.iter().all(|known| !ptr::eq(*known, script));
        if is_first {
            called.push(script);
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

    pub(super) fn note_reply(&self) {
        *lock(&self.silence) = Silence { since: Instant::now(), late: 0 };
    }

    /// Records that the reply to a renewal is late, unless other replies have arrived since it was `sent`.
    pub(super) fn note_late(&self, sent: Instant) {
        let mut silence = lock(&self.silence);
        silence.late += u32::from(silence.since <= sent);
    }

    pub(super) fn is_suspect(&self) -> bool {
        lock(&self.silence).late >= MAX_LATE
    }

    pub(super) fn silent_for(&self) -> Duration {
        lock(&self.silence).since.elapsed()
    }

    /// Records what an error says about the connection, and classifies it.
    pub(super) fn note_error(&self, error: &RedisError) -> StoreError {
        if error::breaks_connection(error) {
            self.disconnect();
        }
        after_sending(error)
    }

    /// Records that the connection is broken.
    pub(super) fn disconnect(&self) {
        self.broken.store(true, Ordering::Release);
        self.disconnected.notify_waiters();
    }

    pub(super) fn is_usable(&self) -> bool {
        !self.broken.load(Ordering::Acquire) && !self.is_stale()
    }

    pub(super) async fn unusable(&self) {
        let Self { epoch, disconnected, broken, .. } = self;
        let mut newest_epoch = self.config.newest_epoch.clone();
        let stale = async {
            if newest_epoch.wait_for(|newest| epoch != newest).await.is_err() {
                std::future::pending::<()>().await; // the sentinels are gone, and the manager with them
            }
        };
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
        // Not `<`: sentinels that were set up anew begin with a lower epoch.
        self.epoch != *self.config.newest_epoch.borrow()
    }

    /// Fails if the server is no longer the master, because its replies no longer count.
    pub(super) fn check_epoch(&self) -> Result<(), StoreError> {
        if self.is_stale() {
            let Self { address, .. } = self;
            return Err(StoreError::disconnected(format!("{address} is no longer the master")));
        }
        Ok(())
    }
}
