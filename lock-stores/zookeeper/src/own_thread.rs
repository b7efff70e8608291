//! Runs the first check of the servers on a thread with a runtime of its own.
//!
//! All later connections belong to the manager's thread, which does not run yet. The check cannot use the application's
//! runtime instead, because it may have been built without I/O, and Tokio would then panic at the first socket.

use std::thread;
use std::time::Duration;

use contract::StoreError;
use contract::internal::StoreErrorExt as _;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tracing::instrument::WithSubscriber as _;
use transport::current_runtime;

/// How often the thread looks whether the connection of the check has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the outcome of `check`. Dropping the future stops the check.
pub(super) async fn run(
    check: impl Future<Output = Result<(), StoreError>> + Send + 'static,
) -> Result<(), StoreError> {
    // The check itself needs no runtime of the caller, but every lock needs its timers. Without this, `connect` would
    // succeed outside Tokio, and only the first lock would fail.
    current_runtime()?;
    let check = check.with_current_subscriber();
    let (mut reply, replied) = oneshot::channel();
    let work = move || {
        let runtime = match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => {
                return drop(reply.send(Err(StoreError::not_executed(error.to_string()))));
            }
        };
        runtime.block_on(async {
            tokio::select! {
                checked = check => drop(reply.send(checked)),
                () = reply.closed() => {}
            }
            // The task of the socket still has to close the session, which would otherwise stay until it expires. That
            // task ends after the length of the session at the latest.
            while runtime.metrics().num_alive_tasks() > 0 {
                sleep(POLL_INTERVAL).await;
            }
        });
    };
    let thread = thread::Builder::new().name("lock-runtime-check".into());
    thread.spawn(work).map_err(|error| StoreError::not_executed(error.to_string()))?;
    replied.await.unwrap_or_else(|_| Err(StoreError::not_executed("the check has panicked")))
}
