//! [`Router`]: finds the server that keeps a key, and follows redirections.

use std::sync::Arc;

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, Unfit};
use futures_util::future::{join_all, try_join_all};
use redis::ConnectionInfo;
use tokio::sync::watch;
use transport::{Latency, Need};

use super::cluster::Cluster;
use super::sentinel::Sentinels;
use crate::client::Pool;
use crate::client::checks::{self, Role};
use crate::client::config::{Config, Epoch};
use crate::client::connection::Connection;
use crate::client::connector::Connector;
use crate::client::error::{Cause, ErrorReply as _, with_address};
use crate::client::url::SentinelSettings;

/// How many redirections a request follows. Nodes that disagree could send it back and forth for ever. The number is
/// high, because each `TRYAGAIN` during the move of a slot counts as one.
const MAX_REDIRECTIONS: u32 = 50;

/// The servers of one manager.
#[derive(Debug)]
pub(crate) enum Router {
    /// One server.
    Server(Pool),
    /// The master of a service.
    Sentinel(Pool, Arc<Sentinels>),
    /// The nodes of a cluster, each of which keeps the keys of its slots.
    Cluster(Arc<Cluster>),
}

impl Router {
    pub(crate) fn server(info: ConnectionInfo, config: Config) -> Self {
        let latency = Latency::new(&info.addr().to_string(), config.limits);
        Self::Server(Pool::new(Connector::new(info, Arc::new(config), latency)))
    }

    /// Routes to the master of a service. `config` has to hold the receiver of `newest_epoch`, by which connections
    /// learn that they are stale.
    pub(crate) fn sentinel(
        settings: SentinelSettings,
        config: Config,
        newest_epoch: watch::Sender<Epoch>,
    ) -> Self {
        let latency = Latency::new(&settings.service, config.limits);
        let master = settings.master.clone();
        let sentinels = Arc::new(Sentinels::new(settings, &config, newest_epoch));
        let connector = Connector::new(master, Arc::new(config), latency);
        Self::Sentinel(Pool::new(connector.with_resolver(Arc::clone(&sentinels) as _)), sentinels)
    }

    pub(crate) fn cluster(seeds: Vec<ConnectionInfo>, config: Config) -> Self {
        Self::Cluster(Cluster::new(seeds, Arc::new(Config { is_cluster: true, ..config })))
    }

    /// Returns a connection to the server that keeps `key`.
    pub(crate) fn connection(
        &self,
        key: &str,
    ) -> impl Future<Output = Result<Connection, StoreError>> {
        self.connection_for(key, Need::Ordinary)
    }

    /// Like [`connection`](Self::connection), for a request with this need.
    pub(crate) async fn connection_for(
        &self,
        key: &str,
        need: Need,
    ) -> Result<Connection, StoreError> {
        match self {
            Self::Server(pool) => pool.connection_for(need).await,
            Self::Sentinel(pool, sentinels) => sentinels.connection(pool, need).await,
            Self::Cluster(cluster) => Box::pin(cluster.connection(key, need)).await,
        }
    }

    /// Sends a request about `key`, and [again](Self::resend) if another connection has to carry it.
    pub(crate) async fn send<T, F>(
        &self,
        key: &str,
        connection: Connection,
        request: impl Fn(Connection) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let error = match request(connection.clone()).await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        // Boxed, because few requests fail, and this would be part of the future of each.
        Box::pin(self.resend(key, &connection, error, request)).await
    }

    /// Repeats a request after an `error` on `connection` that proves that it was not executed: a redirection, or the
    /// reply of a server that was demoted, has forgotten the login, lacks replicas, or fails the checks. Returns any
    /// other error.
    pub(crate) async fn resend<T, F>(
        &self,
        key: &str,
        connection: &Connection,
        mut error: StoreError,
        request: impl Fn(Connection) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let mut connection = connection.clone();
        for redirections in 0..MAX_REDIRECTIONS {
            let next = match self {
                // Only once: if a new connection gets the same reply, the cause is lasting, such as the URL of a
                // replica.
                _ if error.is(&Cause::Stale) && redirections == 0 => {
                    Some(self.connection(key).await?)
                }
                // The server has failed the checks, perhaps because it was demoted after we connected. Try once more if
                // the connection has been replaced since.
                Self::Server(_) | Self::Sentinel(..)
                    if error.find_cause::<Unfit>().is_some() && redirections == 0 =>
                {
                    Some(self.connection(key).await?).filter(|next| next.id() != connection.id())
                }
                Self::Server(_) | Self::Sentinel(..) => None,
                Self::Cluster(cluster) => cluster.redirected(key, &connection, &error).await?,
            };
            let Some(next) = next else { break };
            connection = next;
            error = match request(connection.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
        }
        Err(self.with_address(&connection, error))
    }

    /// Adds the address of the server to an error, where there are several servers.
    pub(crate) fn with_address(&self, connection: &Connection, error: StoreError) -> StoreError {
        match self {
            Self::Server(_) => error,
            Self::Sentinel(..) | Self::Cluster(_) => with_address(error, connection.address()),
        }
    }

    /// Checks all servers, for the store with this name.
    pub(crate) async fn verify(&self, store: &str) -> Result<(), StoreError> {
        // All at once, or the delays of slow masters would add up to more than the time for connecting.
        let verify = |connection: Connection| async move {
            let verified = checks::verify(&connection, store, self.role()).await;
            verified.map_err(|error| self.with_address(&connection, error))
        };
        try_join_all(self.connections().await?.into_iter().map(verify)).await.map(drop)
    }

    /// Looks out for failovers, where there can be any, until the future is dropped.
    pub(crate) async fn follow(&self) {
        match self {
            Self::Server(_) => {}
            Self::Sentinel(_, sentinels) => sentinels.follow().await,
            Self::Cluster(cluster) => cluster.follow().await,
        }
    }

    /// Looks for a failover in a cluster that has closed no connection.
    pub(crate) async fn check_masters(&self) {
        if let Self::Cluster(cluster) = self {
            cluster.check_owners().await;
        }
    }

    /// Sends a request to all servers at once, and awaits each, even after an error.
    ///
    /// A load balancer forgets idle connections together, and a look-up is repeated only once. Its first try therefore
    /// has to find all dead connections, or the second would fail on the next one.
    pub(crate) async fn ask_all<T, F>(
        &self,
        request: impl Fn(Connection) -> F,
    ) -> Result<Vec<T>, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        join_all(self.connections().await?.into_iter().map(request)).await.into_iter().collect()
    }

    /// Returns a connection to each server that keeps keys now.
    pub(crate) async fn connections(&self) -> Result<Vec<Connection>, StoreError> {
        if let Self::Cluster(cluster) = self {
            cluster.refresh().await?;
        }
        self.each_connection().await.into_iter().collect()
    }

    /// Returns a connection to each server, or an error in its place.
    pub(super) async fn each_connection(&self) -> Vec<Result<Connection, StoreError>> {
        match self {
            Self::Server(pool) | Self::Sentinel(pool, _) => vec![pool.connection().await],
            Self::Cluster(cluster) => cluster.connections().await,
        }
    }

    /// Closes the connections to all servers for good.
    pub(crate) fn close(&self) {
        match self {
            Self::Server(pool) | Self::Sentinel(pool, _) => pool.close(),
            Self::Cluster(cluster) => cluster.close(),
        }
    }

    /// Returns the reply times of the masters.
    pub(crate) fn latency(&self) -> &Latency {
        match self {
            Self::Server(pool) | Self::Sentinel(pool, _) => pool.latency(),
            Self::Cluster(cluster) => &cluster.latency,
        }
    }

    pub(crate) fn role(&self) -> Role {
        if self.is_cluster() { Role::ClusterNode } else { Role::Standalone }
    }

    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self, Self::Cluster(_))
    }

    /// Identifies the server that keeps `key`.
    pub(crate) fn shard(&self, key: &str) -> u64 {
        match self {
            Self::Server(_) | Self::Sentinel(..) => 0,
            Self::Cluster(cluster) => cluster.shard(key),
        }
    }

    /// Changes whenever a server may have received a slot.
    pub(crate) fn version(&self) -> usize {
        match self {
            Self::Server(_) | Self::Sentinel(..) => 0,
            Self::Cluster(cluster) => cluster.version(),
        }
    }
}
