//! [`Activity`]: what a shutdown waits for.

use tokio::sync::Notify;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::error::LockError;

/// The handlers, requests and guards of a manager.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// The handlers inside `RunToEnd`.
    pub(super) handlers: TaskTracker,
    pub(super) requests: TaskTracker,
    pub(super) guards: TaskTracker,
    /// Notified when the manager is shut down.
    closed: Notify,
}

impl Activity {
    /// Adds a handler, until its future is dropped.
    #[cfg(any(feature = "tower", feature = "actix-web"))]
    pub(crate) fn add_handler<F: Future>(
        &self,
        handler: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        self.handlers.track_future(handler)
    }

    /// Fails once a shutdown has begun.
    #[cfg(feature = "actix-web")]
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
    pub(super) fn close(&self) {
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
