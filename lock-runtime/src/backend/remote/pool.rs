//! [`Pool`]: the connections to one server, one for each Tokio runtime.
//!
//! One connection is enough for a runtime, because requests are pipelined. Runtimes cannot share one, because the task
//! that reads its replies stops when its own runtime ends or is blocked. The [`Dialer`] of each runtime opens the
//! connection when it is first needed, and again when it is broken.

mod dialer;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime;
use tokio::task::AbortHandle;

pub(crate) use self::dialer::Connect;
use self::dialer::Dialer;
use super::current_runtime;
use crate::store::StoreError;
use crate::sync::lock;

/// The connections to one server.
#[derive(Debug)]
pub(crate) struct Pool<C: Connect> {
    connector: Arc<C>,
    /// A `Vec`, because there are few runtimes.
    by_runtime: Mutex<Vec<(runtime::Id, Arc<RuntimeConnection<C>>)>>,
    is_closed: AtomicBool,
}

impl<C: Connect> Pool<C> {
    pub(crate) fn new(connector: C) -> Self {
        Self {
            connector: Arc::new(connector),
            by_runtime: Mutex::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Returns a healthy connection for the current runtime, connecting if necessary.
    pub(crate) async fn connection(&self) -> Result<C::Connection, StoreError> {
        self.of_current_runtime()?.dialer.connection(Duration::MAX).await
    }

    /// Like [`connection`](Self::connection), but starts a new attempt to connect if the pending one is older than
    /// `max_age`. Renewals need this: an attempt that began during an outage may hang until the lease has expired,
    /// although the server is back.
    pub(crate) async fn connection_within(
        &self,
        max_age: Duration,
    ) -> Result<C::Connection, StoreError> {
        self.of_current_runtime()?.dialer.connection(max_age).await
    }

    /// Drops all connections, and opens no new ones. A request that is in flight keeps its connection until it ends.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        let _dropped_unlocked = std::mem::take(&mut *lock(&self.by_runtime));
    }

    fn of_current_runtime(&self) -> Result<Arc<RuntimeConnection<C>>, StoreError> {
        let runtime = current_runtime()?;
        let mut by_runtime = lock(&self.by_runtime);
        let found = by_runtime.iter().find(|(id, _)| *id == runtime.id());
        if let Some((_, entry)) = found.filter(|(_, entry)| !entry.has_ended()) {
            return Ok(Arc::clone(entry));
        }
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(StoreError::refused("the manager was shut down"));
        }
        // Without this, a program that creates a runtime for each job would collect dead connections.
        by_runtime.retain(|(_, entry)| !entry.has_ended());
        let entry = Arc::new(RuntimeConnection::new(Arc::clone(&self.connector), &runtime));
        by_runtime.push((runtime.id(), Arc::clone(&entry)));
        Ok(entry)
    }
}

/// The connection of one runtime.
#[derive(Debug)]
struct RuntimeConnection<C: Connect> {
    dialer: Arc<Dialer<C>>,
    runtime_ended: Arc<AtomicBool>,
    runtime_watch: AbortHandle,
}

impl<C: Connect> RuntimeConnection<C> {
    fn new(connector: Arc<C>, runtime: &runtime::Handle) -> Self {
        /// Sets the flag when it is dropped. Tokio has no way to ask whether a runtime has ended, but a runtime drops
        /// its tasks when it does. So a task that never finishes holds this value.
        struct SetOnDrop(Arc<AtomicBool>);
        impl Drop for SetOnDrop {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Release);
            }
        }

        let runtime_ended = Arc::new(AtomicBool::new(false));
        let end = SetOnDrop(Arc::clone(&runtime_ended));
        let watch = runtime.spawn(async move {
            let _end = end;
            std::future::pending::<()>().await;
        });
        let runtime_watch = watch.abort_handle();
        Self { dialer: Arc::new(Dialer::new(connector)), runtime_ended, runtime_watch }
    }

    /// Whether the runtime has ended, and the connection with it.
    fn has_ended(&self) -> bool {
        self.runtime_ended.load(Ordering::Acquire)
    }
}

impl<C: Connect> Drop for RuntimeConnection<C> {
    fn drop(&mut self) {
        self.runtime_watch.abort();
    }
}
