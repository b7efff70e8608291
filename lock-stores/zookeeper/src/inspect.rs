//! [`NodeInspector`]: reads and revokes the locks of any process.
//!
//! A list has only the names of nodes, so describing a holder takes a second request. On a busy lock, the node is often
//! gone by then, and so are those behind it. That does not mean that the lock is free, because newer nodes have taken
//! their place. Only a list can show a free lock, and a holder that has left is described from its name.

use std::sync::Arc;
use std::time::Duration;

use contract::internal::TokenExt as _;
use contract::{Holder, Key, Limit, StoreError, Token};
use futures_util::stream::{self, StreamExt as _};
use tokio_util::task::AbortOnDropHandle;
use transport::Lane;
use transport::sessions::names::decode_key;
use transport::sessions::{Inspector, ListedEntry, Sessions, group, session_ended};

use super::client::Client;
use super::connection::Connection;
use super::error::{Error, Found, disconnected};
use super::node::{self, Content, Queue};
use super::session::{ZooKeeper, connection};
use super::wire::Stat;

/// The ttl of the session that is begun if the manager has none. It is short, so that any server accepts it.
const SESSION_TTL: Duration = Duration::from_secs(2);
/// How many directories are listed at a time, so that listing all locks does not fill the connection's queue.
const MAX_LISTED_AT_ONCE: usize = 128;

/// Looks at locks over one connection.
pub(super) struct NodeInspector {
    pub(super) zookeeper: Arc<ZooKeeper>,
    pub(super) connection: Arc<Connection>,
}

/// What has become of a node since it was listed.
pub(super) enum NodeState {
    /// It exists, and belongs to this holder.
    Exists(Holder),
    Deleted,
    /// It exists, but its `min_hold` is over, so it holds nothing.
    Expired,
}

impl NodeInspector {
    /// Returns an inspector on an existing session if possible, because each new one costs a connection.
    pub(super) async fn new(sessions: &Sessions<ZooKeeper>) -> Result<Self, StoreError> {
        let ttl = sessions.pool.ttl_in_use().unwrap_or(SESSION_TTL);
        let reservation = sessions.reserve(ttl, 1).await?;
        Self::synced(&sessions.backend, connection(&reservation.session).await?).await
    }

    /// Returns an inspector once the server has caught up with the leader. Otherwise, it could report a holder that has
    /// already released the lock, or miss a new one.
    pub(super) async fn synced(
        zookeeper: &Arc<ZooKeeper>,
        connection: Arc<Connection>,
    ) -> Result<Self, StoreError> {
        connection.call(Lane::Other, async |client| client.sync().await).await?;
        Ok(Self { zookeeper: Arc::clone(zookeeper), connection })
    }

    /// Returns the holder of a lock, unless a claim with this limit could join it.
    pub(super) async fn holder_against(&self, key: &Key, limit: Limit) -> Found<Holder> {
        let queue = self.queue(key).await?;
        if queue.admits(limit) {
            return Ok(None);
        }
        // Only the first node can be left over from a `min_hold`, so this reads two nodes at most.
        for name in queue.names() {
            match self.read_node(key, name).await? {
                NodeState::Exists(holder) => return Ok(Some(group::holder_from_oldest(holder))),
                NodeState::Deleted => return self.holder_if_still_busy(key, name, limit).await,
                NodeState::Expired => {}
            }
        }
        Ok(None)
    }

    /// Lists a lock again after its oldest node was found deleted. Returns the holder of that node, unless a claim with
    /// this limit would be admitted now. Reading the new oldest node instead could go on for as long as the lock is
    /// busy.
    pub(super) async fn holder_if_still_busy(
        &self,
        key: &Key,
        deleted: &str,
        limit: Limit,
    ) -> Found<Holder> {
        let is_busy = !self.queue(key).await?.admits(limit);
        Ok(is_busy.then(|| group::holder_from_oldest(former_holder(deleted))))
    }

    pub(super) async fn read_node(&self, key: &Key, name: &str) -> Result<NodeState, StoreError> {
        let found = self.connection.read(Lane::Other, self.path(key, name)).await?;
        let Some((data, stat)) = found else { return Ok(NodeState::Deleted) };
        // Only the leader knows when a session ends, so these are estimates. A node without a session never expires.
        let expires_in = match Content::parse(name, &data) {
            _ if stat.ephemeral_owner == 0 => None,
            None => Some(self.zookeeper.longest_session().await?),
            Some(Content::Ttl(ttl)) => Some(ttl),
            Some(Content::Kept(keep)) => match time_left(&self.connection, keep, &stat).await? {
                Duration::ZERO => return Ok(NodeState::Expired),
                left => Some(left),
            },
        };
        let limit = node::limit(name);
        let holder = Holder::new(node::token(name), expires_in).with_limit(limit);
        Ok(NodeState::Exists(holder.with_fence(group::fence(stat.czxid, limit))))
    }

    /// Returns the key if its directory has entries. Other directories are empty, or belong to other applications.
    async fn if_lock(&self, key: Key) -> Found<Key> {
        let directory = self.directory(&key);
        let list = async move |client: Client| match client.list_children(&directory).await {
            Err(Error::NoAuth) => Ok(Vec::new()), // another application's
            names => names,
        };
        let names = self.connection.call(Lane::Other, list).await?.unwrap_or_default();
        Ok(names.iter().any(|name| node::is_request(name)).then_some(key))
    }

    async fn queue(&self, key: &Key) -> Result<Arc<Queue>, StoreError> {
        self.connection.queue(Lane::Other, self.directory(key)).await
    }

    fn directory(&self, key: &Key) -> String {
        self.zookeeper.connector.tree.directory(key.as_str())
    }

    fn path(&self, key: &Key, name: &str) -> String {
        format!("{}/{name}", self.directory(key))
    }
}

impl Inspector for NodeInspector {
    /// The name of a node.
    type Stored = String;

    async fn entries(&self, key: &Key) -> Result<Vec<ListedEntry<String>>, StoreError> {
        let listed = |name: &str| ListedEntry {
            label: node::token(name).into(),
            token: Token::parse(node::token(name)),
            limit: node::limit(name),
            stored: name.to_owned(),
        };
        Ok(self.queue(key).await?.names().map(listed).collect())
    }

    async fn describe(&self, key: &Key, name: &String) -> Found<Holder> {
        Ok(match self.read_node(key, name).await? {
            NodeState::Exists(holder) => Some(holder),
            NodeState::Deleted => Some(former_holder(name)),
            NodeState::Expired => None,
        })
    }

    async fn delete(&self, key: &Key, name: &String) -> Result<bool, StoreError> {
        self.connection.delete(self.path(key, name)).await
    }

    async fn holder(&self, key: &Key) -> Found<Holder> {
        self.holder_against(key, Limit::ONE).await
    }

    /// Returns the locks that begin with `prefix`, and no other nodes below the root.
    async fn keys(&self, prefix: &str) -> Result<Vec<Key>, StoreError> {
        // In a task, so that a caller that is no longer polled does not keep the turn of the others.
        let connection = Arc::clone(&self.connection);
        let listing =
            self.zookeeper.runtime().await?.spawn(async move { connection.list_root().await });
        let names = AbortOnDropHandle::new(listing).await.map_err(|_| disconnected())??;
        let mut keys: Vec<_> = names.iter().filter_map(|name| decode_key(name)).collect();
        keys.retain(|key| key.as_str().starts_with(prefix));
        let mut checked =
            stream::iter(keys).map(|key| self.if_lock(key)).buffer_unordered(MAX_LISTED_AT_ONCE);
        let mut locks = Vec::new();
        while let Some(key) = checked.next().await {
            locks.extend(key?);
        }
        Ok(locks)
    }
}

/// Describes the holder of a node that was deleted after it was listed. Its fence has gone with the node.
fn former_holder(name: &str) -> Holder {
    Holder::new(node::token(name), Some(Duration::ZERO)).with_limit(node::limit(name))
}

/// Returns how much of a node's `min_hold` is left. The clocks of clients may differ, so the current time is taken from
/// the leader too, by writing the heartbeat node.
pub(super) async fn time_left(
    connection: &Connection,
    keep: Duration,
    node: &Stat,
) -> Result<Duration, StoreError> {
    let now = connection.write_heartbeat(Lane::Other).await?.ok_or_else(session_ended)?.mtime;
    let age = now.saturating_sub(node.mtime).try_into().unwrap_or(0);
    Ok(keep.saturating_sub(Duration::from_millis(age)))
}
