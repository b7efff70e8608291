//! [`Pool`]: the connections to one server, one for each runtime, replaced when they are dead.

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
}

impl<C: Connect> Pool<C> {
    pub(crate) fn new(connector: C) -> Self {
        Self { connector: Arc::new(connector), by_runtime: Mutex::default() }
    }

    /// Returns a healthy connection for the current runtime, connecting if necessary.
    pub(crate) async fn connection(&self) -> Result<C::Connection, StoreError> {
        self.of_current_runtime()?.dialer.connection(Duration::MAX).await
    }

    /// The same for a renewal, which joins no attempt to connect that has taken longer than `patience`. That
    /// attempt may have begun in an outage, and fail only after the lease has run out.
    pub(crate) async fn connection_within(
        &self,
        patience: Duration,
    ) -> Result<C::Connection, StoreError> {
        self.of_current_runtime()?.dialer.connection(patience).await
    }

    fn of_current_runtime(&self) -> Result<Arc<RuntimeConnection<C>>, StoreError> {
        let runtime = current_runtime()?;
        let mut by_runtime = lock(&self.by_runtime);
        let found = by_runtime.iter().find(|(id, _)| *id == runtime.id());
        if let Some((_, entry)) = found.filter(|(_, entry)| !entry.has_ended()) {
            return Ok(Arc::clone(entry));
        }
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
        /// Dropped when the runtime ends, which takes the driver of the connection with it.
        struct End(Arc<AtomicBool>);
        impl Drop for End {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Release);
            }
        }

        let runtime_ended = Arc::new(AtomicBool::new(false));
        let end = End(Arc::clone(&runtime_ended));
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
