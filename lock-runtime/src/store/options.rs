//! [`Options`]: what an application can set for all stores.

#[cfg(feature = "postgres")]
use std::fmt;
use std::time::Duration;

#[cfg(feature = "tls")]
use super::remote::certificates::Certificates;
#[cfg(any(feature = "redis", feature = "postgres", feature = "etcd", feature = "zookeeper"))]
use super::remote::credentials::Credentials;
#[cfg(feature = "redis")]
use crate::error::LockError;

/// How long connecting may take by default, in timeouts.
const CONNECT_TIMEOUTS: u32 = 10;
const MAX_CONNECT_LIMIT: Duration = Duration::from_secs(600);

/// The options of all stores.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// How long a caller waits for a silent server.
    pub(crate) timeout: Duration,
    pub(crate) connect_timeout: Option<Duration>,
    /// The login of each new connection, in place of that of the URL.
    #[cfg(any(feature = "redis", feature = "postgres", feature = "etcd", feature = "zookeeper"))]
    pub(crate) credentials: Option<Credentials>,
    #[cfg(feature = "tls")]
    pub(crate) certificates: Certificates,
    #[cfg(feature = "postgres")]
    pub(crate) postgres: PostgresOptions,
    #[cfg(feature = "redis")]
    pub(crate) redis: RedisOptions,
}

impl Options {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            connect_timeout: None,
            #[cfg(any(
                feature = "redis",
                feature = "postgres",
                feature = "etcd",
                feature = "zookeeper"
            ))]
            credentials: None,
            #[cfg(feature = "tls")]
            certificates: Certificates::default(),
            #[cfg(feature = "postgres")]
            postgres: PostgresOptions::default(),
            #[cfg(feature = "redis")]
            redis: RedisOptions::default(),
        }
    }

    /// Returns how long connecting may take.
    pub(crate) fn connect_limit(&self) -> Duration {
        let limit = self.connect_timeout.unwrap_or(self.timeout * CONNECT_TIMEOUTS);
        limit.min(MAX_CONNECT_LIMIT).max(self.timeout)
    }

    /// Logs a warning for each option that is set, and has no effect on this kind of store.
    #[allow(clippy::unused_self, reason = "without features, there are no such options")]
    pub(crate) fn warn_about_ignored(&self, store: &str) {
        let options: &[(&str, bool, &[&str])] = &[
            #[cfg(feature = "redis")]
            ("replicas", self.redis.replicas > 0, &["redis"]),
            #[cfg(feature = "redis")]
            ("fence_floor", self.redis.fence_floor > 0, &["redis"]),
            #[cfg(feature = "postgres")]
            ("notifications", self.postgres.notifications.is_some(), &["postgres"]),
            #[cfg(feature = "tls")]
            ("certificates", !self.certificates.is_empty(), &["redis", "postgres", "etcds"]),
            #[cfg(any(
                feature = "redis",
                feature = "postgres",
                feature = "etcd",
                feature = "zookeeper"
            ))]
            (
                "credentials",
                self.credentials.is_some(),
                &["redis", "postgres", "etcd", "etcds", "zookeeper"],
            ),
        ];
        for (option, is_set, stores) in options {
            if *is_set && !stores.contains(&store) {
                tracing::warn!(option, store, "this store ignores the option");
            }
        }
    }
}

/// The options of Redis stores.
#[cfg(feature = "redis")]
#[derive(Debug, Clone, Default)]
pub(crate) struct RedisOptions {
    /// How many replicas have to acknowledge a grant or a renewal.
    pub(crate) replicas: u32,
    /// Every fence number is greater than this.
    pub(crate) fence_floor: u64,
}

#[cfg(feature = "redis")]
impl RedisOptions {
    /// Fails if replicas are required of a store that has none.
    pub(crate) fn refuse_replicas(&self, store: &str) -> Result<(), LockError> {
        if self.replicas > 0 {
            let what = format!("`replicas` cannot be used with {store}, which has none");
            return Err(LockError::not_configured(what));
        }
        Ok(())
    }
}

/// The options of `postgres://`.
#[cfg(feature = "postgres")]
#[derive(Clone, Default)]
pub(crate) struct PostgresOptions {
    /// The URL of the connection that receives notifications, if it is not that of the store.
    pub(crate) notifications: Option<String>,
}

/// Omits the URL, which may contain a password.
#[cfg(feature = "postgres")]
impl fmt::Debug for PostgresOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresOptions").finish_non_exhaustive()
    }
}
