//! [`Builder`]: the options of a manager, and [`Endpoint`]: where its locks are kept.
//!
//! This is where the core meets the built-in stores: `url.rs` turns a URL into a `dyn Store`, and the manager
//! sees only that trait. The ways to create a manager differ in where the store comes from, and in whether it is
//! checked first:
//!
//! | | verifies the store, and starts the manager's thread | does not verify now; the first call starts the thread |
//! | --- | --- | --- |
//! | a built-in store | [`Builder::connect`] | [`Builder::connect_lazy`] |
//! | a custom store | [`Builder::connect_store`] | [`Builder::store`] |

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use contract::internal::patience::{self, Caller, Event, Patience};
use contract::internal::{Credentials, Options, StoreErrorExt as _, now};
use contract::{Store, StoreError};

use crate::error::{LockError, Step};
use crate::manager::LockManager;
use crate::store::memory::MemoryStore;
use crate::url;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);

impl LockManager {
    /// Connects to the store at `endpoint`, with the default options of a [`Builder`]. **Redis needs a
    /// [`key_prefix`](Builder::key_prefix),** as in `redis://localhost?key_prefix=lock:`.
    ///
    /// | URL | store |
    /// | --- | --- |
    /// | `redis://[user:password@]host[:port][/database]` | Redis or Valkey |
    /// | `rediss://…` | the same over TLS, with the `tls` feature |
    /// | `redis+unix:///path/to/socket[?db=1]` | the same over a Unix socket |
    /// | `redis-sentinel://[user:password@]host[:port],…/service[/database]` | the master that these sentinels name; `rediss-sentinel://…` over TLS |
    /// | `redis-cluster://[user:password@]host[:port],…` | the Redis Cluster that these nodes belong to; `rediss-cluster://…` over TLS |
    /// | `redlock://[user:password@]host[:port],host[:port],host[:port]…[/database]` | an odd number of at least three independent servers; `redlocks://…` over TLS |
    /// | `postgres://[user:password@]host[:port]/database` | PostgreSQL, with the `postgres` feature; the URL is that of `libpq` |
    /// | `etcd://[user:password@]host[:port],…[/prefix]` | the etcd cluster that these members belong to, with the `etcd` feature; `etcds://…` over TLS |
    /// | `zookeeper://[user:password@]host[:port],…[/path]` | the ZooKeeper ensemble that these servers belong to, with the `zookeeper` feature |
    /// | `memory://[name]` | this process only, for tests and local runs; managers with the same name share their locks, others have their own |
    ///
    /// Special characters of user and password are percent-encoded, such as `%23` for `#`. The database
    /// can also be given as `?db=1`, and `?protocol=resp2` avoids RESP3. The login for sentinels is
    /// `?sentinel_username=…&sentinel_password=…`, that for a Unix socket `?user=…&pass=…`.
    ///
    /// Each URL may also have the options `key_prefix`, `replicas`, `allow_eviction` and `allow_no_persistence` of the
    /// [`Builder`], as in `?key_prefix=lock:&replicas=2`. A different value in the builder is an error. Other programs,
    /// such as `psql`, may refuse such a URL.
    ///
    /// With `redlock://`, all clients of a lock must use the same ttl for it. A server votes only once it
    /// has been up, or has persisted every write, for the ttl and one more second.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// let first = LockManager::connect("memory://shop").await?;
    /// let second = LockManager::connect("memory://shop").await?;
    /// let _guard = first.lock("order:7").await?;
    /// assert!(second.lock("order:7").await.unwrap_err().is_busy());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`LockError::NotConfigured`] when the URL cannot be used, or an option that the store needs is missing.
    ///
    /// [`LockError::UnfitServer`] when Redis may evict locks or does not show its policy, or new tables in PostgreSQL would
    /// stop its logical replication.
    ///
    /// [`LockError::Unavailable`] when the server is unreachable, refuses the password, is not a Redis server, is a
    /// replica, lacks the required replicas, or does not run scripts.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: nothing is left open.
    pub async fn connect(endpoint: impl Into<Endpoint>) -> Result<Self, LockError> {
        Self::builder().connect(endpoint).await
    }

    /// Returns a builder for a manager with options other than the defaults.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// let locks = LockManager::builder().key_prefix("staging:").connect("memory://").await?;
    /// assert_eq!(locks.lock("report").await?.key().as_str(), "staging:report");
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder() -> Builder {
        Builder { options: Options::new(DEFAULT_TIMEOUT) }
    }

    /// Creates a manager whose locks exist in this process only, for tests and local runs. If the clock of
    /// the runtime is paused (`tokio::time::pause`), the leases of the manager follow that clock.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// let (locks, other) = (LockManager::in_memory(), LockManager::in_memory());
    /// let _guard = locks.lock("report").await?;
    /// assert!(locks.lock("report").await.unwrap_err().is_busy());
    /// assert!(other.lock("report").await.is_ok()); // each manager has its own locks
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn in_memory() -> Self {
        Self::builder().store(MemoryStore::default())
    }
}

/// The options of a [`LockManager`].
///
/// ```
/// # use std::time::Duration;
/// # use lock_runtime::{LockError, LockManager};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// let options = LockManager::builder().timeout(Duration::from_millis(500)).key_prefix("shop:");
/// let locks = options.connect("memory://").await?;
/// assert_eq!(locks.lock("order:7").await?.key().as_str(), "shop:order:7");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "the manager is created by `connect`, `connect_lazy`, `connect_store` or `store`"]
pub struct Builder {
    options: Options,
}

impl Builder {
    /// How long a call without a `wait` waits for a silent store, connected or not: one second by default, at least
    /// 10 ms, at most one minute.
    ///
    /// After that time, the manager tries another connection. Renewals and calls with a `wait` go on waiting for their
    /// replies, and a late reply raises the limit for all calls. So the default also suits a store that is slow at
    /// times.
    ///
    /// It limits the silence of a connection, not the time of a request, so that a burst of calls does not fail on a
    /// healthy store. As long as replies keep arriving, a request may take 30 timeouts, and 100,000 requests may be
    /// queued for one connection. Beyond that, they fail as overloaded.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use lock_runtime::{LockError, LockManager};
    /// # async fn example() -> Result<(), LockError> {
    /// // Even a call without a `wait` has to outlast a stall of two seconds.
    /// let options = LockManager::builder().key_prefix("lock:").timeout(Duration::from_secs(3));
    /// let locks = options.connect("redis://cache.example.com").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = timeout.clamp(Duration::from_millis(10), Duration::from_secs(60));
        self
    }

    /// How long connecting waits for a silent server, such as a database that has to wake up: ten times the
    /// [timeout](Self::timeout) by default, at least one timeout, at most ten minutes. It overrides
    /// `connect_timeout` in a PostgreSQL URL.
    ///
    /// [`connect`](Self::connect) waits this long for a silent store, rounded up to whole timeouts. It may take
    /// longer if the store keeps replying. Other calls give up sooner, while connecting goes on for the next ones.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use lock_runtime::{LockError, LockManager};
    /// # async fn example() -> Result<(), LockError> {
    /// // The server is suspended while it is idle, and takes a while to wake up.
    /// let options = LockManager::builder().key_prefix("lock:").connect_timeout(Duration::from_secs(30));
    /// let locks = options.connect("redis://cache.example.com").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.options.connect_timeout = Some(timeout);
        self
    }

    /// Returns how long [`connect`](Self::connect) would wait for the store at this URL: the
    /// [`connect_timeout`](Self::connect_timeout) of this builder, or else that of the URL, or else the default.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use lock_runtime::LockManager;
    /// let options = LockManager::builder().timeout(Duration::from_secs(2));
    /// assert_eq!(options.connect_timeout_for("redis://cache.example.com"), Duration::from_secs(20));
    /// ```
    #[must_use]
    #[doc(hidden)] // for `lockctl`
    pub fn connect_timeout_for(&self, url: &str) -> Duration {
        let connect_timeout = self.options.connect_timeout.or_else(|| url::connect_timeout(url));
        Options { connect_timeout, ..Options::new(self.options.timeout) }.connect_limit()
    }

    /// Puts this text before the key of each lock. With `lock:`, a lock in Redis cannot have the name of a cache entry,
    /// which a body might delete or overwrite. With `staging:`, several environments can share a server. Errors and
    /// logs show each key with its prefix.
    ///
    /// Redis has no default, and neither has PostgreSQL if its URL names a schema. `""` is a valid choice, and the right
    /// one for a service that has been running without a prefix.
    ///
    /// Do not add or change a prefix in a rolling deployment, because old and new instances would have separate locks.
    /// After any change, the earlier records of `once` and of jobs are no longer found.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// let connect = |prefix| LockManager::builder().key_prefix(prefix).connect("memory://environments");
    /// let (staging, demo) = (connect("staging:").await?, connect("demo:").await?);
    /// let guard = staging.lock("report").await?;
    /// assert_eq!(guard.key().as_str(), "staging:report");
    /// assert!(demo.lock("report").await.is_ok()); // the same store, but another lock
    /// # Ok(())
    /// # }
    /// ```
    pub fn key_prefix(mut self, prefix: impl Into<Box<str>>) -> Self {
        self.options.choices.key_prefix = Some(prefix.into().into());
        self
    }

    /// Counts a grant or a renewal only when this many replicas of the server (in a cluster, of the
    /// node that owns the lock's slot) have acknowledged it. For Redis; other stores warn or refuse.
    ///
    /// Sentinel and Cluster have no default, because safety costs availability here. With 0, a failover can grant a lock
    /// twice. For a single server, 0 is the default.
    ///
    /// Count all replicas, including those that cannot be promoted. Redis accepts the acknowledgement of any, and
    /// after a failover to another one, a lock may be granted twice. If all replicas acknowledge, and the old master is
    /// cut off from them, its holders stop before the lock is granted again. This is less than
    /// consensus: a replica that acknowledged a lock and then lost its memory can still be
    /// promoted.
    ///
    /// It costs a round trip between the server and the slowest of those replicas, for each grant and
    /// each batch of renewals; grants that arrive meanwhile share the next one. While fewer replicas
    /// reply, nothing is granted, and leases run out.
    ///
    /// ```no_run
    /// # use lock_runtime::{LockError, LockManager};
    /// # async fn example() -> Result<(), LockError> {
    /// // The master has two replicas.
    /// let options = LockManager::builder().key_prefix("lock:").replicas(2);
    /// let locks = options.connect("redis-sentinel://a,b,c/orders").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "redis")]
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.options.choices.replicas = Some(replicas);
        self
    }

    /// Accepts a Redis that may evict keys when its memory is full, or does not show whether it may: `false` by default.
    /// For providers that do not offer `maxmemory-policy noeviction`, or `INFO`. It includes
    /// [`allow_no_persistence`](Self::allow_no_persistence), unless that is set to `false`. The other stores ignore it.
    ///
    /// Such a server may grant a held lock again, and forget that work with `once` is done. So keep it far from its
    /// memory limit, and do not use it as a cache.
    ///
    /// ```no_run
    /// # use lock_runtime::{LockError, LockManager};
    /// # async fn example() -> Result<(), LockError> {
    /// let options = LockManager::builder().key_prefix("lock:").allow_eviction(true);
    /// let locks = options.connect("redis://locks.example.com").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "redis")]
    pub fn allow_eviction(mut self, is_allowed: bool) -> Self {
        self.options.choices.allow_eviction = Some(is_allowed);
        self
    }

    /// Accepts calls with [`once`](crate::LockRequest::once) on a Redis that shows no append-only file:
    /// `false` by default. The other stores ignore it.
    ///
    /// A crash of such a server loses the records since its last snapshot, so finished work runs again. A replica does not
    /// prevent that, because it copies a master that has come back empty. Write this option if your provider has its own kind
    /// of durability, for a cache, or on a developer's machine. Plain locks, jobs and leaders work without it, but the
    /// manager then logs one warning.
    ///
    /// ```no_run
    /// # use lock_runtime::{LockError, LockManager};
    /// # async fn example() -> Result<(), LockError> {
    /// let options = LockManager::builder().key_prefix("lock:").allow_no_persistence(true);
    /// let locks = options.connect("redis://localhost").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "redis")]
    pub fn allow_no_persistence(mut self, is_allowed: bool) -> Self {
        self.options.choices.allow_no_persistence = Some(is_allowed);
        self
    }

    /// Makes every fence greater than this number: 0 by default. For Redis; other stores warn that they ignore it.
    ///
    /// Set it when you replace the Redis servers by empty ones, but keep the data that the locks protect. Each
    /// failover has put the fences of the old servers a minute ahead of the clock, so the first ones of the new
    /// servers may be smaller, and would be refused; see [`fence`](crate::fence).
    ///
    /// ```no_run
    /// # use lock_runtime::{Fence, LockError, LockManager};
    /// # async fn example() -> Result<(), LockError> {
    /// # let greatest_in_database = 1_800_000_000_000_000;
    /// let floor = Fence::new(greatest_in_database); // from `SELECT max(fence) FROM orders`
    /// let options = LockManager::builder().key_prefix("lock:").fence_floor(floor);
    /// let locks = options.connect("redis://cache.example.com").await?;
    /// assert!(locks.lock("order:7").fenced().await?.fence() > Some(floor));
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "redis")]
    pub fn fence_floor(mut self, floor: crate::Fence) -> Self {
        self.options.fence_floor = floor.get();
        self
    }

    /// Requests a user and a password from `provide` before each new connection to a server, in place of
    /// those of the URL: for tokens that expire, as clouds issue them. Sentinels keep the login of the URL.
    ///
    /// The future may take as long as [connecting may](Self::connect_timeout), and has to be cancel safe. Calls that
    /// need the connection fail if it takes longer than the [timeout](Self::timeout). It runs on the runtime of a
    /// caller or on the manager's own thread, so it should return a token that the application keeps up to date, or
    /// use a client that works on any runtime.
    ///
    /// ```no_run
    /// # use lock_runtime::{LockError, LockManager};
    /// # async fn current_token() -> std::io::Result<String> { Ok(String::new()) }
    /// # async fn connect() -> Result<LockManager, LockError> {
    /// LockManager::builder()
    ///     .key_prefix("lock:")
    ///     .credentials(async || current_token().await.map(|token| ("orders".to_owned(), token)))
    ///     .connect("redis://cache.example.com")
    ///     .await
    /// # }
    /// ```
    pub fn credentials<F, E>(mut self, provide: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(String, String), E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        self.options.credentials = Some(Credentials::new(provide));
        self
    }

    /// Receives notifications from PostgreSQL on a dedicated connection: for URLs that lead to a pooler in
    /// transaction mode, such as PgBouncer, which does not pass notifications on. Without them, waiters
    /// poll ten times a second. An option such as `key_prefix` counts as it does in the URL of `connect`.
    ///
    /// ```no_run
    /// # use lock_runtime::{LockError, LockManager};
    /// # async fn connect() -> Result<LockManager, LockError> {
    /// LockManager::builder()
    ///     .notifications("postgres://app@database.example.com/shop")
    ///     .connect("postgres://app@pooler.example.com:6432/shop")
    ///     .await
    /// # }
    /// ```
    #[cfg(feature = "postgres")]
    pub fn notifications(mut self, url: impl Into<String>) -> Self {
        self.options.notifications = Some(url.into());
        self
    }

    /// Trusts these certificate authorities (in PEM) instead of the system's. For URLs with TLS;
    /// applies to sentinels as well as to servers. For PostgreSQL, it overrides `sslrootcert`, and only
    /// `sslmode=verify-full` checks the name of the host.
    ///
    /// ```no_run
    /// # use std::{error::Error, fs};
    /// use lock_runtime::LockManager;
    ///
    /// # async fn connect() -> Result<LockManager, Box<dyn Error>> {
    /// let manager = LockManager::builder()
    ///     .key_prefix("lock:")
    ///     .replicas(2)
    ///     .root_certificates(fs::read("ca.pem")?)
    ///     .client_certificate(fs::read("client.pem")?, fs::read("client.key")?)
    ///     .connect("rediss-sentinel://a,b,c/orders")
    ///     .await?;
    /// # Ok(manager)
    /// # }
    /// ```
    #[cfg(any(
        feature = "tls",
        feature = "etcd-tls",
        feature = "postgres-tls",
        feature = "tls-no-provider"
    ))]
    pub fn root_certificates(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.options.certificates.roots = Some(pem.into());
        self
    }

    /// Authenticates this client with a certificate and its private key, both in PEM. For URLs with
    /// TLS; applies to sentinels as well as to servers. A manager keeps the certificates that it
    /// was built with.
    ///
    /// ```no_run
    /// # use std::fs;
    /// # use lock_runtime::LockManager;
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let locks = LockManager::builder()
    ///     .key_prefix("lock:")
    ///     .client_certificate(fs::read("client.pem")?, fs::read("client.key")?)
    ///     .connect("rediss://cache.example.com")
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(any(
        feature = "tls",
        feature = "etcd-tls",
        feature = "postgres-tls",
        feature = "tls-no-provider"
    ))]
    pub fn client_certificate(mut self, pem: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.options.certificates.client = Some((pem.into(), key.into()));
        self
    }

    /// Connects to the store at `endpoint`; see [`LockManager::connect`].
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// let options = LockManager::builder().timeout(Duration::from_secs(3));
    /// assert!(options.clone().connect("memory://").await.is_ok());
    /// assert!(matches!(options.connect("no URL").await, Err(LockError::NotConfigured { .. })));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`LockManager::connect`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: nothing is left open.
    pub async fn connect(
        mut self,
        endpoint: impl Into<Endpoint>,
    ) -> Result<LockManager, LockError> {
        let manager = self.open(endpoint.into())?;
        // Only now, because opening reads `connect_timeout` from the URL into the options.
        verify_and_start(manager, self.options.connect_limit()).await
    }

    /// Returns a manager that connects when it is first used, for services that may start before their
    /// store. While the store is unreachable, requests fail with [`LockError::Unavailable`].
    ///
    /// Each server has to pass the checks of [`connect`](Self::connect) before it grants its first lock. If it is
    /// refused, as a Redis that may evict locks is, the request fails with [`LockError::UnfitServer`], and the next
    /// one checks again.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # fn main() -> Result<(), LockError> {
    /// LockManager::builder().key_prefix("lock:").connect_lazy("redis://cache.example.com")?.install();
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`LockError::NotConfigured`] when the URL cannot be used, or an option that the store needs is missing.
    pub fn connect_lazy(mut self, endpoint: impl Into<Endpoint>) -> Result<LockManager, LockError> {
        self.open(endpoint.into()).inspect(log_process)
    }

    fn open(&mut self, endpoint: Endpoint) -> Result<LockManager, LockError> {
        let store = match endpoint.0 {
            Location::Url(url) => url::open(&url, &mut self.options),
            #[cfg(feature = "redis")]
            Location::Client(client) => url::open_client(&client, &self.options),
        };
        let store = store.map_err(LockError::not_configured)?;
        Ok(self.manager(store))
    }

    fn manager(&self, store: Arc<dyn Store>) -> LockManager {
        let key_prefix = self.options.choices.key_prefix.as_deref().unwrap_or_default();
        LockManager::new(store, self.options.timeout, key_prefix.into())
    }

    /// Creates a manager that keeps its locks in a [custom store](crate::store), after one call of [`Store::verify`]
    /// has shown that the store works.
    ///
    /// The store sets its own time limits, also for `verify`. The [timeout](Self::timeout) of this builder is not
    /// passed to it, but still limits for how long the manager retries after its errors.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// use lock_runtime::store::Store;
    ///
    /// async fn start(store: impl Store) -> Result<LockManager, LockError> {
    ///     // A wrong password stops the service here, and not at its first lock.
    ///     LockManager::builder().key_prefix("shop:").connect_store(store).await
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// [`LockError::Unavailable`], with the error of `verify` as its source.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the store is dropped.
    pub async fn connect_store(self, store: impl Store) -> Result<LockManager, LockError> {
        let limit = self.options.connect_limit();
        verify_and_start(self.store(store), limit).await
    }

    /// Creates a manager that keeps its locks in a [custom store](crate::store), without checking that the store
    /// works. [`connect_store`](Self::connect_store) checks it.
    ///
    /// ```
    /// # use lock_runtime::LockManager;
    /// use lock_runtime::store::Store;
    ///
    /// // The service starts even while its store is down.
    /// fn start(store: impl Store) {
    ///     LockManager::builder().store(store).install();
    /// }
    /// ```
    #[must_use]
    pub fn store(self, store: impl Store) -> LockManager {
        self.options.warn_about_ignored("custom");
        self.manager(Arc::new(store))
    }
}

/// Tries the store until the caller's patience ends.
async fn verify(store: &dyn Store) -> Result<(), StoreError> {
    // All requests share one deadline. Otherwise each try could wait for the whole limit again.
    patience::note(Event::FailingBy(now()));
    while let Err(error) = store.verify().await {
        // A silent server may be a database that is waking up, so only a timeout is worth another try. It needs no
        // backoff, because the try itself has taken that long.
        if !error.is_timeout() || !patience::refresh_allowance(store).may_retry(&error, now()) {
            return Err(error);
        }
    }
    Ok(())
}

/// Returns the manager once its store works and its thread runs. A silent store gets `limit` to reply.
async fn verify_and_start(manager: LockManager, limit: Duration) -> Result<LockManager, LockError> {
    let failed = |source| manager.unavailable(None, Step::Connect, source);
    let patience = Patience::new(Caller::Connect { limit }, now());
    patience::scope(patience, async { verify(manager.store()).await.map_err(failed) }).await?;
    // The thread runs the store's background work, such as following the sentinels. If it started only with the
    // first lock, that lock could go to a master that has been replaced since.
    manager.start().map_err(failed)?;
    log_process(&manager);
    Ok(manager)
}

/// Logs the digits with which the tokens of this process begin. Many stores cannot say which process holds a lock, so
/// an operator searches the logs for them.
fn log_process(manager: &LockManager) {
    let store = manager.store_name();
    let name = contract::internal::connection_name();
    let process = name.rsplit(':').next().unwrap_or_default();
    tracing::info!(%store, %process, "the tokens of this process begin with these digits");
}

/// Where locks are kept: a URL or, with the `redis` feature, a `redis::Client` with settings that a
/// URL cannot express. The client has to come from version 1 of the `redis` crate.
///
/// **With a client, set `key_prefix`, `replicas` and the other options on the [`Builder`].** The `redis` crate drops the
/// options of its URL that it does not know, so `?replicas=1` there has no effect, and causes no error.
///
/// ```
/// # use lock_runtime::{LockError, LockManager};
/// use lock_runtime::Endpoint;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # let setting = String::from("memory://");
/// // `Debug` omits the URL and its password, so a configuration with an endpoint can be logged.
/// let endpoint = Endpoint::from(setting);
/// assert_eq!(format!("{endpoint:?}"), "Endpoint { .. }");
/// let locks = LockManager::builder().key_prefix("lock:").connect(endpoint).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Endpoint(Location);

#[derive(Clone)]
enum Location {
    Url(String),
    #[cfg(feature = "redis")]
    Client(Box<::redis::Client>),
}

impl From<&str> for Endpoint {
    fn from(url: &str) -> Self {
        Self(Location::Url(url.to_owned()))
    }
}

impl From<String> for Endpoint {
    fn from(url: String) -> Self {
        Self(Location::Url(url))
    }
}

impl From<&String> for Endpoint {
    fn from(url: &String) -> Self {
        url.as_str().into()
    }
}

#[cfg(feature = "redis")]
impl From<::redis::Client> for Endpoint {
    fn from(client: ::redis::Client) -> Self {
        Self(Location::Client(client.into()))
    }
}

/// Omits the address, which may contain a password.
impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").finish_non_exhaustive()
    }
}
