//! [`Inspector`]: what operators do with the locks of any process.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt as _};
use zookeeper_client::{Client, Error, Stat};

use super::connection::Connection;
use super::error::Found;
use super::node::{self, Content, Queue};
use super::session::{ZooKeeper, connection};
use crate::backend::remote::sender::Lane;
use crate::backend::sessions::path::key_of;
use crate::backend::sessions::session::ended;
use crate::backend::sessions::{Sessions, fence, group};
use crate::key::Key;
use crate::store::{Holder, Limit, StoreError};
use crate::token::Token;

/// The ttl of the session that is begun if the manager has none.
const TTL: Duration = Duration::from_secs(2);
/// How many directories are listed at a time.
const AT_ONCE: usize = 128;

/// Looks at locks over one connection.
pub(super) struct Inspector<'a> {
    pub(super) zookeeper: &'a ZooKeeper,
    pub(super) connection: Arc<Connection>,
}

impl<'a> Inspector<'a> {
    pub(super) async fn new(sessions: &'a Sessions<ZooKeeper>) -> Result<Self, StoreError> {
        let seat = sessions.seat(sessions.ttl_in_use().unwrap_or(TTL), 1).await?;
        Self::on(&sessions.backend, connection(&seat.session).await?).await
    }

    /// Waits until the server has caught up with the leader.
    pub(super) async fn on(
        zookeeper: &'a ZooKeeper,
        connection: Arc<Connection>,
    ) -> Result<Self, StoreError> {
        connection.call(Lane::Other, async |client| client.sync("/").await).await?;
        Ok(Self { zookeeper, connection })
    }

    pub(super) async fn holder(&self, key: &Key) -> Found<Holder> {
        self.holder_against(key, Limit::ONE).await
    }

    /// Returns the holder of a lock, unless a claim with this limit could join it.
    pub(super) async fn holder_against(&self, key: &Key, limit: Limit) -> Found<Holder> {
        let queue = self.queue(key).await?;
        if queue.admits(limit) {
            return Ok(None);
        }
        for name in queue.names() {
            if let Some(holder) = self.describe(key, name).await? {
                return Ok(Some(group::led_by(holder)));
            }
        }
        Ok(None)
    }

    /// Returns the holder that a node belongs to; `None` if the node is gone, or its `min_hold` is over.
    pub(super) async fn describe(&self, key: &Key, name: &str) -> Found<Holder> {
        let found = self.connection.read(Lane::Other, self.path(key, name)).await?;
        let Some((data, stat)) = found else { return Ok(None) };
        // When a session ends is known to the leader only, so these are estimates.
        let expires_in = match Content::parse(name, &data) {
            _ if stat.ephemeral_owner == 0 => None,
            None => Some(self.zookeeper.longest_session().await?),
            Some(Content::Ttl(ttl)) => Some(ttl),
            Some(Content::Kept(keep)) => match time_left(&self.connection, keep, &stat).await? {
                Duration::ZERO => return Ok(None),
                left => Some(left),
            },
        };
        let limit = node::limit(name);
        let holder = Holder::new(node::token(name), expires_in).with_limit(limit);
        Ok(Some(holder.with_fence(fence(stat.czxid, limit))))
    }

    pub(super) async fn members(&self, key: &Key) -> Result<Vec<Holder>, StoreError> {
        let queue = self.queue(key).await?;
        let mut names: Vec<_> = queue.names().take(queue.holders()).collect();
        names.retain(|name| node::limit(name) != Limit::ONE);
        let members = try_join_all(names.into_iter().map(|name| self.describe(key, name))).await?;
        Ok(members.into_iter().flatten().collect())
    }

    pub(super) async fn waiters(&self, key: &Key) -> Result<Vec<Box<str>>, StoreError> {
        let queue = self.queue(key).await?;
        Ok(queue.names().skip(queue.holders()).map(|name| node::token(name).into()).collect())
    }

    /// Deletes the nodes that a token stands for, and returns whether there were any.
    pub(super) async fn revoke(&self, key: &Key, token: Token) -> Result<bool, StoreError> {
        let queue = self.queue(key).await?;
        let claim = |name| (name, (Token::parse(node::token(name)), node::limit(name)));
        let (names, claims): (Vec<_>, Vec<_>) = queue.names().map(claim).unzip();
        group::revoke(token, &claims, |place| self.connection.delete(self.path(key, names[place])))
            .await
    }

    /// Returns the locks that begin with `prefix`, and no other nodes below the root.
    pub(super) async fn keys(&self, prefix: &str) -> Result<Vec<Key>, StoreError> {
        let root = self.zookeeper.connector.tree.root.clone();
        let list = async move |client: Client| client.list_children(&root).await;
        let names = self.connection.call(Lane::Other, list).await?.unwrap_or_default();
        let mut keys: Vec<_> = names.iter().filter_map(|name| key_of(name)).collect();
        keys.retain(|key| key.as_str().starts_with(prefix));
        let mut checked = stream::iter(keys).map(|key| self.if_lock(key)).buffer_unordered(AT_ONCE);
        let mut locks = Vec::new();
        while let Some(key) = checked.next().await {
            locks.extend(key?);
        }
        Ok(locks)
    }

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
        self.connection.queue(self.directory(key)).await
    }

    fn directory(&self, key: &Key) -> String {
        self.zookeeper.connector.tree.directory(key.as_str())
    }

    fn path(&self, key: &Key, name: &str) -> String {
        format!("{}/{name}", self.directory(key))
    }
}

/// Returns what is left of the time for which a node is kept, by the clock of the leader.
pub(super) async fn time_left(
    connection: &Connection,
    keep: Duration,
    node: &Stat,
) -> Result<Duration, StoreError> {
    let now = connection.beat(Lane::Other).await?.ok_or_else(ended)?.mtime;
    let age = now.saturating_sub(node.mtime).try_into().unwrap_or(0);
    Ok(keep.saturating_sub(Duration::from_millis(age)))
}
