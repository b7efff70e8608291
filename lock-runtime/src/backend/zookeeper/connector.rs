//! [`Connector`]: how to begin a session, and how to resume it on another connection.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::select_ok;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use zookeeper_client::{Client, Error};

use super::connection::Connection;
use super::driver;
use super::error::explain;
use super::tree::Tree;
use crate::backend::options::Credentials;
use crate::backend::options::Options;
use crate::backend::remote::address::ServerList;
use crate::backend::remote::authority;
use crate::clock::now;
use crate::jitter::Jitter;
use crate::store::{StoreError, retry};
use crate::sync::lock;

/// How many round trips it takes to connect.
const ROUND_TRIPS: u32 = 3;

/// Connects to the servers of an ensemble.
pub(super) struct Connector {
    hosts: Vec<String>,
    /// The index of the host that accepted the last connection. It begins at random, so that clients spread.
    preferred: AtomicUsize,
    /// Cancelled when the last connection is lost.
    latest: Mutex<Option<CancellationToken>>,
    login: Option<(String, String)>,
    credentials: Option<Credentials>,
    pub(super) timeout: Duration,
    /// How long the first connection may take.
    pub(super) limit: Duration,
    /// How long it took to connect the last time.
    pace: Mutex<Duration>,
    pub(super) tree: Arc<Tree>,
}

/// Omits the login.
impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

impl Connector {
    pub(super) fn new(group: &ServerList, root: String, options: &Options) -> Self {
        let (login, credentials) = (group.login.clone(), options.credentials.clone());
        let random = Jitter::random().up_to(Duration::from_secs(1)).subsec_millis();
        Self {
            hosts: group.hosts.iter().map(|(host, port)| authority(host, *port)).collect(),
            preferred: AtomicUsize::new(random as usize),
            latest: Mutex::default(),
            tree: Arc::new(Tree::new(root, login.is_some() || credentials.is_some())),
            login,
            credentials,
            timeout: options.timeout,
            limit: options.connect_limit(),
            pace: Mutex::default(),
        }
    }

    /// Returns the current login, as `user:password`.
    pub(super) async fn login(&self) -> Result<Option<String>, StoreError> {
        let login = match &self.credentials {
            Some(credentials) => Some(credentials.provide(self.timeout).await?),
            None => self.login.clone(),
        };
        Ok(login.map(|(user, password)| format!("{user}:{password}")))
    }

    /// Begins a session of this length, clamped to the server's limits. Distant servers get longer to connect.
    pub(super) async fn begin(&self, length: Duration) -> Result<Connection, StoreError> {
        let patience = self.timeout + *lock(&self.pace);
        self.begin_within(patience.min(self.timeout * ROUND_TRIPS), length).await
    }

    /// Tries the servers side by side, each a little later, so that a silent one does not use up the time.
    pub(super) async fn begin_within(
        &self,
        patience: Duration,
        length: Duration,
    ) -> Result<Connection, StoreError> {
        let logins = &Vec::from_iter(self.login().await?);
        let first = self.preferred.load(Ordering::Relaxed);
        let attempts = (first..first + self.hosts.len()).zip(0..).map(|(host, place)| {
            Box::pin(async move {
                sleep(self.timeout / 10 * place).await;
                loop {
                    match self.connect(settings(length), host, logins).await {
                        // Several servers may be electing a leader.
                        Err(Error::NoHosts | Error::Timeout) if self.hosts.len() > 1 => {
                            retry::delay().await;
                        }
                        connected => return connected,
                    }
                }
            })
        });
        let limit = patience.max(self.timeout * ROUND_TRIPS);
        tokio::select! {
            biased;
            connected = select_ok(attempts) => Ok(connected.map_err(|error| explain(&error))?.0),
            _ = timeout(limit, self.silence(patience)) => Err(no_connection()),
        }
    }

    /// Waits for `patience`, and then for as long as another session shows that the servers are only busy.
    async fn silence(&self, patience: Duration) {
        sleep(patience).await;
        let latest = lock(&self.latest).clone();
        if let Some(latest) = latest {
            latest.cancelled().await;
        }
    }

    /// Resumes the session of a lost connection; `None` if it has ended. Tries one server at a time, because a
    /// session belongs to its latest connection.
    pub(super) async fn resume(&self, lost: &Connection) -> Option<Connection> {
        // The first login has access to all nodes of the session.
        let current = self.login().await.unwrap_or_else(|_| lost.logins.last().cloned());
        let mut logins: Vec<_> = lost.logins.first().cloned().into_iter().chain(current).collect();
        logins.dedup();
        let session = lost.client.session().clone();
        let settings = settings(lost.client.session_timeout()).with_session(session);
        let (mut host, mut limit) = (lost.host, self.timeout);
        loop {
            host += 1;
            match timeout(limit, self.connect(settings.clone(), host, &logins)).await {
                Ok(Ok(connection)) => return Some(connection),
                Ok(Err(Error::SessionExpired | Error::AuthFailed)) => return None,
                Ok(Err(_)) => retry::delay().await,
                Err(_) => limit = (limit + self.timeout).min(self.timeout * ROUND_TRIPS),
            }
        }
    }

    async fn connect(
        &self,
        mut settings: zookeeper_client::Connector,
        host: usize,
        logins: &[String],
    ) -> Result<Connection, Error> {
        for login in logins {
            settings = settings.with_auth("digest", login.as_bytes());
        }
        let (host, began) = (host % self.hosts.len(), now());
        let connected = driver::connect(settings, &self.hosts[host]).await?;
        *lock(&self.pace) = now() - began;
        self.preferred.store(host, Ordering::Relaxed);
        *lock(&self.latest) = Some(connected.1.stop.clone());
        Ok(Connection::new(connected, host, logins.to_vec(), Arc::clone(&self.tree), self.timeout))
    }
}

/// The sender decides when a connection is dead, so the client's own limit is a long one.
fn settings(length: Duration) -> zookeeper_client::Connector {
    let silence = length / 2;
    Client::connector()
        .with_session_timeout(length)
        .with_connection_timeout(silence)
        .with_fail_eagerly()
}

pub(super) fn no_connection() -> StoreError {
    StoreError::no_connection()
}
