//! [`Options`]: the settings of a `Builder`, on their way to the store that a URL names.
//!
//! They are plain data, and the same in every build. A setting whose Cargo feature is off simply keeps its default,
//! because the builder then has no method for it.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::choices::Choices;
use super::events;
use crate::error::{StoreError, StoreErrorExt as _};
use crate::store::BoxFuture;

/// How long connecting may take by default, in multiples of the timeout. It needs several round trips, and a
/// serverless database may have to wake up first.
const CONNECT_TIMEOUTS: u32 = 10;
/// The most that connecting may take. It also keeps `now() + limit` from overflowing for a huge setting.
const MAX_CONNECT_LIMIT: Duration = Duration::from_secs(600);

/// The options of all stores.
#[derive(Clone, Default)]
pub struct Options {
    /// How long a caller waits for a server that does not reply.
    pub timeout: Duration,
    pub connect_timeout: Option<Duration>,
    /// The login of each new connection, in place of that of the URL.
    pub credentials: Option<Credentials>,
    pub certificates: Certificates,
    /// PostgreSQL: the URL of the connection that receives notifications, if it is not that of the store.
    pub notifications: Option<String>,
    pub choices: Choices,
    /// Redis: every fence number is greater than this.
    pub fence_floor: u64,
}

impl Options {
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, ..Self::default() }
    }

    /// Returns how long connecting may take.
    pub fn connect_limit(&self) -> Duration {
        let limit = self.connect_timeout.unwrap_or(self.timeout * CONNECT_TIMEOUTS);
        limit.min(MAX_CONNECT_LIMIT).max(self.timeout)
    }

    /// Logs a warning for each option that is set, and has no effect on this kind of store.
    pub fn warn_about_ignored(&self, store: &str) {
        let with_login = ["redis", "postgres", "etcd", "etcds", "zookeeper"];
        let options: [(&str, bool, &[&str]); 5] = [
            ("replicas", self.choices.replicas > Some(0), &["redis"]),
            ("fence_floor", self.fence_floor > 0, &["redis"]),
            ("notifications", self.notifications.is_some(), &["postgres"]),
            ("certificates", !self.certificates.is_empty(), &["redis", "postgres", "etcds"]),
            ("credentials", self.credentials.is_some(), &with_login),
        ];
        for (option, is_set, stores) in options {
            if is_set && !stores.contains(&store) {
                tracing::warn!(name: events::SETUP, option, store, "this store ignores the option");
            }
        }
    }

    /// Fails unless the application has made the choices for which this store has no safe default, and lists all that
    /// are missing. `why_prefix` says what goes wrong here without a prefix.
    ///
    /// The empty prefix is named first. A running service that took another one would have two holders during its
    /// deployment, and would no longer find its records.
    pub fn require_choices(&self, why_prefix: &str, has_failover: bool) -> Result<(), String> {
        let prefix = self.choices.key_prefix.is_none().then(|| {
            format!(
                "choose a key prefix, because {why_prefix}: if this service has run without one, write \
                 `.key_prefix(\"\")`, which keeps its locks and records; in a new service, write one such as \
                 `.key_prefix(\"lock:\")`; in the URL, these are `?key_prefix=` and `?key_prefix=lock:`"
            )
        });
        let replicas = (has_failover && self.choices.replicas.is_none()).then(|| {
            "choose how many replicas have to confirm a lock: with the number of replicas that each master has, as in \
             `.replicas(1)`, a failover keeps the locks, but none is granted while a replica is down; with \
             `.replicas(0)`, locks stay available, but a failover can grant one twice; in the URL, write \
             `?replicas=1` or `?replicas=0`"
                .to_owned()
        });
        let missing: Vec<String> = prefix.into_iter().chain(replicas).collect();
        if missing.is_empty() { Ok(()) } else { Err(missing.join("; and ")) }
    }

    /// Fails if replicas are required of a store that has none. A warning would not do: the application believes
    /// that its locks survive a failover.
    pub fn refuse_replicas(&self, store: &str) -> Result<(), String> {
        if self.choices.replicas > Some(0) {
            return Err(format!("`replicas` cannot be used with {store}, which has none"));
        }
        Ok(())
    }
}

/// Omits the URL for notifications, which may contain a password.
impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("timeout", &self.timeout)
            .field("connect_timeout", &self.connect_timeout)
            .field("choices", &self.choices)
            .field("fence_floor", &self.fence_floor)
            .finish_non_exhaustive()
    }
}

/// The application's function that provides a user and a password for each new connection.
#[derive(Clone)]
pub struct Credentials(Arc<dyn Fn() -> BoxFuture<'static, Login> + Send + Sync>);

type Login = Result<(String, String), Box<dyn Error + Send + Sync>>;

impl Credentials {
    /// The message of a timeout that expires while the callback runs.
    pub const TOO_SLOW: &str = "the application did not provide credentials in time";

    pub fn new<F, E>(provide: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(String, String), E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        Self(Arc::new(move || {
            let providing = provide();
            Box::pin(async { providing.await.map_err(Into::into) })
        }))
    }

    /// Runs the callback. A failure is temporary, not a refusal: the callback may fetch a token from a service that is
    /// briefly down.
    pub async fn ask(&self) -> Result<(String, String), StoreError> {
        (self.0)()
            .await
            .map_err(|error| StoreError::not_executed(format!("no credentials: {error}")))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

/// The certificates of TLS connections, in PEM.
#[derive(Clone, Default)]
pub struct Certificates {
    /// The authorities to trust instead of the system's.
    pub roots: Option<Vec<u8>>,
    /// The certificate of this client, and its private key.
    pub client: Option<(Vec<u8>, Vec<u8>)>,
}

impl Certificates {
    pub fn is_empty(&self) -> bool {
        self.roots.is_none() && self.client.is_none()
    }
}

/// Omits the certificates, which include a private key.
impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}
