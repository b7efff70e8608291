//! [`LockManager::shutdown`]: the end of a manager, after that of its requests and holders.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::activity::Activity;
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
        if !has_handlers {
            activity.close();
        }
        let is_unused = activity.requests.is_empty() && activity.guards.is_empty();
        let is_idle = !has_handlers && is_unused && self.watchdog().backlog().pending() == 0;
        if self.is_inherited() || is_idle || self.watchdog().start().is_err() {
            activity.close();
            return;
        }
        // On the thread of the watchdog, because there may be no timers here.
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
        // Requests fail at once, but those that are not polled cannot.
        let _ = timeout(FOR_STOPPING, requests.wait()).await;
        if timeout(FOR_HOLDERS, guards.wait()).await.is_err() {
            let stopped = watchdog.stop_holders();
            if timeout(FOR_STOPPING, guards.wait()).await.is_err() {
                // Those whose guards are gone are released twice, which does no harm.
                for lease in stopped {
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
