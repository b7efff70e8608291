//! [`LockManager`]: one store, and what the requests for its locks share.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::builder::{Builder, Endpoint};
use crate::clock::Clock;
use crate::error::{LockError, Step};
use crate::key::Key;
use crate::lease::watchdog::Watchdog;
use crate::meter::Meter;
use crate::shutdown::Activity;
use crate::store::memory::MemoryStore;
use crate::store::{Store, StoreError};
use crate::turns::Turns;

/// Takes locks in one store, and keeps held locks alive.
///
/// Cheap to clone; all clones share the store's connections and one background thread. A manager
/// works from several Tokio runtimes, one after the other or side by side.
///
/// ```
/// use lock_runtime::{LockError, LockManager};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// let manager = LockManager::connect("memory://").await?;
/// let guard = manager.lock("report:daily").await?;
/// assert!(manager.lock("report:daily").await.is_err());
/// guard.release().await
/// # }
/// ```
#[derive(Clone)]
pub struct LockManager(Arc<Inner>);

struct Inner {
    store: Arc<dyn Store>,
    store_name: Arc<str>,
    watchdog: Watchdog,
    meter: Arc<Meter>,
    timeout: Duration,
    key_prefix: Box<str>,
    turns: Turns,
    activity: Activity,
}

impl LockManager {
    pub(crate) fn new(store: Arc<dyn Store>, timeout: Duration, key_prefix: Box<str>) -> Self {
        Self(Arc::new(Inner {
            store_name: store.name().into(),
            meter: Arc::new(Meter::new(store.name())),
            watchdog: Watchdog::new(Arc::clone(&store), Clock::of_runtime()),
            store,
            timeout,
            key_prefix,
            turns: Turns::default(),
            activity: Activity::default(),
        }))
    }

    /// Connects to the store at `endpoint`, with the default options of a [`Builder`].
    ///
    /// | URL | store |
    /// | --- | --- |
    /// | `redis://[user:password@]host[:port][/database]` | Redis or Valkey |
    /// | `rediss://…` | the same over TLS, with the feature `tls` |
    /// | `redis+unix:///path/to/socket[?db=1]` | the same over a Unix socket |
    /// | `redis-sentinel://[user:password@]host[:port],…/service[/database]` | the master that these sentinels name; `rediss-sentinel://…` over TLS |
    /// | `redis-cluster://[user:password@]host[:port],…` | the Redis Cluster that these nodes belong to; `rediss-cluster://…` over TLS |
    /// | `redlock://[user:password@]host[:port],host[:port],host[:port]…[/database]` | an odd number of at least three independent servers; `redlocks://…` over TLS |
    /// | `postgres://[user:password@]host[:port]/database` | PostgreSQL, with the feature `postgres`; the URL is that of `libpq` |
    /// | `etcd://[user:password@]host[:port],…[/prefix]` | the etcd cluster that these members belong to, with the feature `etcd`; `etcds://…` over TLS |
    /// | `zookeeper://[user:password@]host[:port],…[/path]` | the ZooKeeper ensemble that these servers belong to, with the feature `zookeeper` |
    /// | `memory://[name]` | this process only, for tests and local runs; managers with the same name share their locks, others have their own |
    ///
    /// Special characters of user and password are percent-encoded, such as `%23` for `#`. The database
    /// can also be given as `?db=1`, and `?protocol=resp2` avoids RESP3. The login for sentinels is
    /// `?sentinel_username=…&sentinel_password=…`, that for a Unix socket `?user=…&pass=…`.
    ///
    /// With `redlock://`, all clients of a lock must use the same ttl for it. A server votes only once it
    /// has been up, or has persisted every write, for the ttl and one more second.
    ///
    /// # Errors
    ///
    /// [`LockError::NotConfigured`] when the URL cannot be used, [`LockError::Unavailable`] when
    /// the server cannot: it is unreachable, refuses the password, is not a Redis server, is a
    /// replica, lacks the required replicas, or does not run scripts.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: nothing is left open.
    pub async fn connect(endpoint: impl Into<Endpoint>) -> Result<Self, LockError> {
        Self::builder().connect(endpoint).await
    }

    /// Returns a builder for a manager with options other than the defaults.
    pub fn builder() -> Builder {
        Builder::new()
    }

    /// Creates a manager whose locks exist in this process only, for tests and local runs. If the clock of
    /// the runtime is paused (`tokio::time::pause`), the leases of the manager follow that clock.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::builder().store(MemoryStore::default())
    }

    /// Starts the manager's thread unless it is running.
    pub(crate) fn start(&self) -> Result<(), StoreError> {
        self.0.watchdog.start().map_err(|error| StoreError::Refused(error.into()))
    }

    /// Identifies the manager among all live ones.
    pub(crate) fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    /// Fails in a forked child of the process that created the manager.
    pub(crate) fn check_process(&self) -> Result<(), LockError> {
        if self.is_inherited() {
            return Err(LockError::not_configured(
                "the manager belongs to the process that this one was forked from; connect again after the fork",
            ));
        }
        Ok(())
    }

    /// Whether this is a forked child of the process that created the manager.
    pub(crate) fn is_inherited(&self) -> bool {
        self.0.watchdog.is_inherited()
    }

    /// The name of a lock in the store.
    pub(crate) fn prefixed(&self, key: Key) -> Key {
        key.with_prefix(&self.0.key_prefix)
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.0.store
    }

    pub(crate) fn store_name(&self) -> Arc<str> {
        Arc::clone(&self.0.store_name)
    }

    /// The error of a request that the store did not carry out.
    pub(crate) fn unavailable(
        &self,
        key: Option<Key>,
        step: Step,
        source: StoreError,
    ) -> LockError {
        LockError::Unavailable { key, step, store: self.store_name(), source }
    }

    pub(crate) fn turns(&self) -> &Turns {
        &self.0.turns
    }

    pub(crate) fn meter(&self) -> &Arc<Meter> {
        &self.0.meter
    }

    pub(crate) fn activity(&self) -> &Activity {
        &self.0.activity
    }

    pub(crate) fn watchdog(&self) -> &Watchdog {
        &self.0.watchdog
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.0.timeout
    }
}

impl fmt::Debug for LockManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockManager").field("store", &self.0.store_name).finish_non_exhaustive()
    }
}
