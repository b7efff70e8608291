//! [`ZooKeeper`]: the sessions of ZooKeeper, which keep the nodes of locks.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OnceCell, watch};

use super::connection::Connection;
use super::connector::{Connector, no_connection};
use super::error::Found;
use super::link::Link;
use super::node::{self, Content};
use crate::backend::options::Options;
use crate::backend::remote::address::ServerList;
use crate::backend::remote::current_runtime;
use crate::backend::remote::sender::Lane;
use crate::backend::sessions::backend::Backend;
use crate::backend::sessions::entry::Entry;
use crate::backend::sessions::session::{Session, ended};
use crate::store::StoreError;
use crate::token::Token;

/// The session timeout that is requested to learn the longest one allowed.
const LONGEST: Duration = Duration::from_secs(24 * 60 * 60);

/// The servers of an ensemble.
#[derive(Debug)]
pub(super) struct ZooKeeper {
    pub(super) connector: Arc<Connector>,
    /// The runtime of the manager's own thread. A session on another runtime ends when that runtime is blocked.
    runtime: watch::Sender<Option<Handle>>,
    longest_session: OnceCell<Duration>,
}

impl ZooKeeper {
    pub(super) fn new(group: &ServerList, root: String, options: &Options) -> Self {
        let connector = Arc::new(Connector::new(group, root, options));
        Self { connector, runtime: watch::Sender::new(None), longest_session: OnceCell::new() }
    }

    /// Begins sessions on the current runtime from now on.
    pub(super) fn start(&self) {
        self.runtime.send_replace(Handle::try_current().ok());
    }

    /// Checks that a session can create nodes below the root.
    pub(super) async fn verify(&self) -> Result<(), StoreError> {
        current_runtime()?;
        let limit = self.connector.limit;
        self.connector.begin_within(limit, limit * 3).await?.set_up().await.map(drop)
    }

    /// How long the node of another library lasts at most after its client has died.
    pub(super) async fn longest_session(&self) -> Result<Duration, StoreError> {
        let ask = || async { Ok(self.connector.begin(LONGEST).await?.client.session_timeout()) };
        self.longest_session.get_or_try_init(ask).await.copied()
    }
}

/// Returns the connection of a session, for a request that can be repeated with another session.
pub(super) async fn connection(session: &Session<Link>) -> Result<Arc<Connection>, StoreError> {
    session.handle.connection().await?.ok_or_else(|| {
        session.end();
        ended()
    })
}

/// Records in a node how long it is kept, and returns whether it exists. If this process ends, the next claim
/// deletes the node then, long before the session ends.
pub(super) async fn keep(entry: &Entry<ZooKeeper>, keep: Duration) -> Result<bool, StoreError> {
    let connection = entry.session().handle.connection().await?;
    let Some((connection, number)) = connection.zip(entry.creation.number()) else {
        return Ok(false);
    };
    let (path, content) = (node::path(&entry.name, number), Content::Kept(keep).to_bytes());
    Ok(connection.write(Lane::Release, path, content).await?.is_some())
}

impl Backend for ZooKeeper {
    type Handle = Link;
    /// The path of a node without its sequence number.
    type Name = String;

    fn timeout(&self) -> Duration {
        self.connector.timeout
    }

    async fn begin(&self, ttl: Duration) -> Result<Session<Link>, StoreError> {
        let mut runtime = self.runtime.subscribe();
        let started = runtime.wait_for(Option::is_some).await.map(|runtime| runtime.clone());
        let runtime = started.ok().flatten().ok_or_else(no_connection)?;
        let opening = runtime.spawn(Link::open(Arc::clone(&self.connector), ttl));
        opening.await.map_err(|_| no_connection())?
    }

    async fn refresh(&self, session: &Session<Link>) -> Found<HashSet<String>> {
        let Some(connection) = session.handle.connection().await? else { return Ok(None) };
        tokio::join!(connection.refresh(), connection.read_acl()).0
    }

    async fn ended(&self, session: &Session<Link>) {
        session.handle.ended().await;
    }

    async fn find(&self, session: &Session<Link>, name: &str) -> Found<(Token, i64)> {
        let number = connection(session).await?.number(name.to_owned()).await?;
        Ok(Token::parse(node::token(node::name(name))).zip(number))
    }

    async fn delete(
        &self,
        session: &Session<Link>,
        name: &str,
        _: Token,
        number: Option<i64>,
    ) -> Result<bool, StoreError> {
        // The servers delete the nodes of a session that has ended.
        let Some(connection) = session.handle.connection().await? else { return Ok(false) };
        let number = match number {
            None => connection.number(name.to_owned()).await?,
            known => known,
        };
        let Some(number) = number else { return Ok(false) };
        connection.delete(node::path(name, number)).await
    }
}
