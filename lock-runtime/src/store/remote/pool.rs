//! [`Pool`]: the connections to one server, one for each runtime, replaced when they are dead.

use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::runtime;
use tokio::task::AbortHandle;
use tokio::time::sleep_until;

use super::single_flight::SingleFlight;
use super::{SharedError, current_runtime};
use crate::jitter::Jitter;
use crate::sync::lock;

/// The shortest time between two connections of one runtime; jitter adds up to half of it. A server that
/// drops connections, or refuses writes, would otherwise get a new one with each request.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// Connects to one server.
pub(crate) trait Connect: fmt::Debug + Send + Sync + 'static {
    type Connection: Clone + fmt::Debug + Send + Sync + 'static;
    type Error: SharedError + fmt::Debug;

    /// How long [`connect`](Self::connect) may take.
    fn limit(&self) -> Duration;

    fn connect(&self) -> impl Future<Output = Result<Self::Connection, Self::Error>> + Send;

    /// Whether a connection can be used for further requests.
    fn is_healthy(connection: &Self::Connection) -> bool;
}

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
    pub(crate) async fn connection(&self) -> Result<C::Connection, C::Error> {
        self.of_current_runtime()?.connection(Duration::MAX).await
    }

    /// The same for a renewal, which joins no attempt to connect that has taken longer than `patience`. That
    /// attempt may have begun in an outage, and fail only after the lease has run out.
    pub(crate) async fn connection_within(
        &self,
        patience: Duration,
    ) -> Result<C::Connection, C::Error> {
        self.of_current_runtime()?.connection(patience).await
    }

    fn of_current_runtime(&self) -> Result<Arc<RuntimeConnection<C>>, C::Error> {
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

/// The connection of one runtime. A broken connection is replaced when it is needed next.
#[derive(Debug)]
struct RuntimeConnection<C: Connect> {
    connector: Arc<C>,
    current: SingleFlight<C::Connection, C::Error>,
    /// When the last attempt to connect began.
    connecting_since: Mutex<Option<Instant>>,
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
        let (current, connecting_since) = Default::default();
        let runtime_watch = watch.abort_handle();
        Self { connector, current, connecting_since, runtime_ended, runtime_watch }
    }

    /// Whether the runtime has ended, and the connection with it.
    fn has_ended(&self) -> bool {
        self.runtime_ended.load(Ordering::Acquire)
    }

    async fn connection(&self, patience: Duration) -> Result<C::Connection, C::Error> {
        if let Some(connection) = self.current.value().filter(C::is_healthy) {
            return Ok(connection);
        }
        if lock(&self.connecting_since).is_some_and(|since| since.elapsed() > patience) {
            self.current.detach();
        }
        let connect = || {
            let connector = Arc::clone(&self.connector);
            let now = Instant::now();
            let mut last = lock(&self.connecting_since);
            let earliest = last.map_or(now, |last| {
                let jitter = Jitter::random().up_to(RECONNECT_INTERVAL / 2);
                now.max(last + RECONNECT_INTERVAL + jitter)
            });
            *last = Some(earliest);
            async move {
                sleep_until(earliest.into()).await;
                connector.connect().await
            }
        };
        // Boxed, because most calls find a connection, and this would be part of their future.
        let limit = self.connector.limit() + RECONNECT_INTERVAL * 2;
        Box::pin(self.current.run(limit, connect)).await
    }
}

impl<C: Connect> Drop for RuntimeConnection<C> {
    fn drop(&mut self) {
        self.runtime_watch.abort();
    }
}
