//! [`LockManager::shutdown`], and the [`Activity`] that it waits for.
//!
//! A process that just exits leaves its locks taken until they expire. A shutdown avoids that in four steps, each with
//! a time limit, because one call that hangs must not keep the process alive:
//!
//! 1. Handlers inside `RunToEnd` finish. They may still take locks.
//! 2. The manager closes: new requests are refused, and waiting ones fail.
//! 3. Holders finish, or are stopped.
//! 4. The background releases are sent.

use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::error::LockError;
use crate::lease::release::ReleaseJob;
use crate::manager::LockManager;

/// How long a shutdown waits for the handlers inside `RunToEnd`.
const FOR_HANDLERS: Duration = Duration::from_secs(10);
/// How long a shutdown waits for the holders of locks.
const FOR_HOLDERS: Duration = Duration::from_secs(10);
/// How long a request, or a holder that was stopped, may take to end. After that, locks are released all the same.
const FOR_STOPPING: Duration = Duration::from_secs(1);

impl LockManager {
    /// Refuses new requests from now on, and waits until all locks are released. Call this last, because
    /// a process that exits does not release its locks.
    ///
    /// Requests that wait for a lock fail at once. Holders have ten seconds to finish. Then they are stopped,
    /// with [`LossCause::ShutDown`], and after another second their locks are released. Releases go on until
    /// the store has confirmed none for three times the manager's [timeout](crate::Builder::timeout): when it is
    /// unreachable, the locks expire by themselves.
    ///
    /// Before all that, handlers inside the middleware `RunToEnd` have ten seconds to finish. The manager stays open
    /// meanwhile, because they may need further locks.
    ///
    /// [`LossCause::ShutDown`]: crate::LossCause::ShutDown
    ///
    /// # Cancel safety
    ///
    /// Cancel safe; the releases go on.
    pub async fn shutdown(&self) {
        let activity = self.activity();
        activity.handlers.close();
        let has_handlers = !activity.handlers.is_empty();
        // Closed here rather than on the watchdog's thread, so that no request gets through after the first poll of
        // this future.
        if !has_handlers {
            activity.close();
        }
        let is_unused = activity.requests.is_empty() && activity.guards.is_empty();
        let is_idle = !has_handlers && is_unused && self.watchdog().backlog().pending() == 0;
        if self.is_inherited() || is_idle || self.watchdog().start().is_err() {
            activity.close();
            return;
        }
        // The rest runs on the watchdog's thread. This may be called on a runtime without timers, and the releases have
        // to go on if this future is dropped.
        let (manager, (done, finished)) = (self.clone(), oneshot::channel::<()>());
        self.watchdog().spawn(Box::pin(async move {
            manager.release_all().await;
            drop(done);
        }));
        let _ = finished.await;
    }

    async fn release_all(&self) {
        let (Activity { handlers, requests, guards, .. }, watchdog) =
            (self.activity(), self.watchdog());
        if timeout(FOR_HANDLERS, handlers.wait()).await.is_err() {
            tracing::warn!(left = handlers.len(), "shutting down while handlers are still running");
        }
        self.activity().close();
        // Waiting requests fail at their next poll, and queue their clean-up. One that is never polled cannot, hence
        // the limit.
        let _ = timeout(FOR_STOPPING, requests.wait()).await;
        if timeout(FOR_HOLDERS, guards.wait()).await.is_err() {
            watchdog.stop_holders();
            if timeout(FOR_STOPPING, guards.wait()).await.is_err() {
                // These holders are not being polled, so their guards will not be dropped. Release their locks for
                // them. That includes locks that were lost long ago, as by `max_hold`, which the store keeps for a ttl.
                for lease in watchdog.leases() {
                    watchdog.release(ReleaseJob::of(&lease));
                }
            }
        }
        watchdog.backlog().drain(self.timeout() * 3).await;
        let (left, store) = (watchdog.backlog().pending(), self.store_name());
        if left > 0 {
            tracing::warn!(left, %store, "shut down with pending releases, their locks will expire");
        }
        if let left @ 1.. = watchdog.backlog().pending_records() {
            tracing::error!(left, %store, "shut down with work that is done but not recorded, and may run again");
        }
    }
}

/// Counts the handlers, requests and guards of a manager, so that a shutdown can wait until they are gone.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// The handlers inside `RunToEnd`.
    handlers: TaskTracker,
    requests: TaskTracker,
    guards: TaskTracker,
    /// Notified when the manager is shut down.
    closed: Notify,
}

impl Activity {
    /// Adds a handler, until its future is dropped.
    pub(crate) fn add_handler<F: Future>(
        &self,
        handler: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        self.handlers.track_future(handler)
    }

    /// Fails once a shutdown has begun.
    pub(crate) fn check_serving(&self) -> Result<(), LockError> {
        if self.handlers.is_closed() { Err(shut_down()) } else { Ok(()) }
    }

    /// Adds a request, until the token is dropped.
    pub(crate) fn add_request(&self) -> TaskTrackerToken {
        self.requests.token()
    }

    /// Adds a guard, until the token is dropped.
    pub(crate) fn add_guard(&self) -> TaskTrackerToken {
        self.guards.token()
    }

    /// Refuses new requests, and ends those that wait.
    fn close(&self) {
        self.guards.close();
        self.requests.close();
        self.closed.notify_waiters();
    }

    /// Fails once the manager was shut down.
    pub(super) fn check_open(&self) -> Result<(), LockError> {
        if self.requests.is_closed() { Err(shut_down()) } else { Ok(()) }
    }

    /// Waits until the manager is shut down, and returns the error for its requests.
    pub(crate) async fn closed(&self) -> LockError {
        let closed = self.closed.notified();
        if !self.requests.is_closed() {
            closed.await;
        }
        shut_down()
    }
}

fn shut_down() -> LockError {
    LockError::not_configured("the manager was shut down")
}
