//! [`ZooKeeper`]: begins and refreshes sessions, and deletes their nodes.
//!
//! Each session has a connection of its own, which [`ReconnectingClient`] keeps alive on the manager's thread.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use contract::internal::{Options, StoreErrorExt as _, TokenExt as _};
use contract::{StoreError, Token};
use tokio::runtime::Handle;
use tokio::sync::watch;
use transport::address::ServerList;
use transport::sessions::{Session, SessionBackend, session_ended};
use transport::{Latency, Purpose, SingleFlight};

use super::connection::Connection;
use super::connector::Connector;
use super::error::Found;
use super::node;
use super::reconnect::ReconnectingClient;
use super::socket::Ticket;

/// The session timeout that is requested to learn the longest one allowed.
const LONGEST: Duration = Duration::from_secs(24 * 60 * 60);

/// The servers of an ensemble.
#[derive(Debug)]
pub(super) struct ZooKeeper {
    pub(super) connector: Arc<Connector>,
    /// The runtime of the manager's own thread, once that has started. All sessions run there. On a caller's runtime, a
    /// body that blocks the thread would stop the pings, and the session would expire with all its locks.
    pub(super) runtime: watch::Sender<Option<Handle>>,
    longest_session: SingleFlight<Duration>,
}

impl ZooKeeper {
    pub(super) fn new(servers: &ServerList, root: String, options: &Options) -> Self {
        let connector = Arc::new(Connector::new(servers, root, options));
        Self {
            connector,
            runtime: watch::Sender::new(None),
            longest_session: SingleFlight::default(),
        }
    }

    /// Waits until the manager's thread has started, and returns its runtime.
    pub(super) async fn runtime(&self) -> Result<Handle, StoreError> {
        let mut runtime = self.runtime.subscribe();
        let started = runtime.wait_for(Option::is_some).await.map(|runtime| runtime.clone());
        started.ok().flatten().ok_or_else(StoreError::no_connection)
    }

    /// Returns the longest session that the servers allow. The node of another library lasts at most this long after
    /// its client has died. The limit is learned by requesting a very long session once.
    pub(super) async fn longest_session(&self) -> Result<Duration, StoreError> {
        if let Some(longest) = self.longest_session.value() {
            return Ok(longest);
        }
        let connector = Arc::clone(&self.connector);
        let ask = || async move {
            Ok(connector
                .begin(Ticket::for_new_session(LONGEST, Duration::ZERO))
                .await?
                .socket
                .ticket
                .length)
        };
        self.longest_session.run(self.latency().growing(Purpose::SetUp), ask).await
    }
}

/// Returns the connection of a session. If the session has ended, the error makes the manager try again with a new one.
pub(super) async fn connection(
    session: &Session<ReconnectingClient>,
) -> Result<Arc<Connection>, StoreError> {
    session.handle.connection().await?.ok_or_else(|| {
        session.end();
        session_ended()
    })
}

impl SessionBackend for ZooKeeper {
    type Handle = ReconnectingClient;
    /// The path of a node without its sequence number.
    type Name = String;

    fn latency(&self) -> &Latency {
        &self.connector.latency
    }

    async fn begin(&self, ttl: Duration) -> Result<Session<ReconnectingClient>, StoreError> {
        let runtime = self.runtime().await?;
        let opening = runtime.spawn(ReconnectingClient::open(Arc::clone(&self.connector), ttl));
        opening.await.map_err(|_| StoreError::no_connection())?
    }

    async fn refresh(&self, session: &Session<ReconnectingClient>) -> Found<HashSet<String>> {
        let Some(connection) = session.handle.connection_for_renewal(session.retry_after()).await?
        else {
            return Ok(None);
        };
        // The root's permissions are read again on this occasion, so that new nodes follow an operator's change. A
        // failure of that read does not fail the refresh.
        tokio::join!(connection.refresh(), connection.read_acl()).0
    }

    async fn ended(&self, session: &Session<ReconnectingClient>) {
        session.handle.ended().await;
    }

    async fn find(&self, session: &Session<ReconnectingClient>, name: &str) -> Found<(Token, i64)> {
        let number = connection(session).await?.number(name.to_owned()).await?;
        Ok(Token::parse(node::token(node::name(name))).zip(number))
    }

    async fn delete(
        &self,
        session: &Session<ReconnectingClient>,
        name: &str,
        _: Token,
        number: Option<i64>,
    ) -> Result<bool, StoreError> {
        // The servers delete the nodes of a session that has ended.
        let Some(connection) = session.handle.connection().await? else { return Ok(false) };
        // Without the reply to the creation, the end of the node's name is unknown, and has to be looked up.
        let number = match number {
            None => connection.number(name.to_owned()).await?,
            known => known,
        };
        let Some(number) = number else { return Ok(false) };
        connection.delete(node::path(name, number)).await
    }
}
