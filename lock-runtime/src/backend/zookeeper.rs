//! Locks in ZooKeeper: each request has a sequential node of its own below that of the lock, and the first
//! one holds it. The names are those of Curator's locks, so that both exclude each other.

mod acquire;
mod connection;
mod connector;
mod driver;
mod error;
mod inspect;
mod link;
mod node;
mod pipeline;
mod session;
mod tree;

use std::sync::Arc;

use self::inspect::Inspector;
use self::session::ZooKeeper;
use super::options::Options;
use super::remote::address::ServerList;
use super::sessions::{BATCHING, Sessions};
use crate::clock::now;
use crate::error::LockError;
use crate::key::Key;
use crate::store::{
    Acquired, Alarm, Batching, BoxFuture, Claim, Holder, Owned, Release, Renewal, Report, Standing,
    Store, StoreError,
};

/// The port of servers.
const PORT: u16 = 2_181;
/// The node above all locks if the URL names none.
const ROOT: &str = "lock-runtime";

/// Keeps locks in an ensemble of ZooKeeper.
#[derive(Debug)]
struct ZooKeeperStore {
    name: String,
    sessions: Arc<Sessions<ZooKeeper>>,
}

/// Opens the store of a URL.
pub(crate) fn open(url: &str, options: &Options) -> Result<Arc<dyn Store>, LockError> {
    let group = ServerList::parse(url, PORT).map_err(LockError::not_configured)?;
    let name = group.name("zookeeper");
    let root = if group.path.is_empty() { ROOT } else { &group.path };
    let store = ZooKeeper::new(&group, format!("/{root}"), options);
    let sessions = Arc::new(Sessions::new(store));
    Ok(Arc::new(ZooKeeperStore { name, sessions }))
}

impl ZooKeeperStore {
    async fn release_lock(&self, release: &Release) -> Result<bool, StoreError> {
        if release.standing == Standing::Revoked {
            return Inspector::new(&self.sessions).await?.revoke(&release.key, release.token).await;
        }
        let Some(entry) = self.sessions.entry(&release.token) else { return Ok(false) };
        let Some(keep) = release.keep() else { return self.sessions.delete(&entry).await };
        entry.end_at(now() + keep);
        session::keep(&entry, keep).await
    }
}

impl Store for ZooKeeperStore {
    fn name(&self) -> &str {
        &self.name
    }

    /// Each request lists the whole queue.
    fn max_waiters(&self) -> usize {
        64
    }

    fn has_groups(&self) -> bool {
        true
    }

    fn verify(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async { self.sessions.backend.verify().await })
    }

    fn batching(&self) -> Batching {
        BATCHING
    }

    fn start(&self, alarm: Alarm) -> BoxFuture<'_, ()> {
        self.sessions.backend.start();
        Box::pin(Arc::clone(&self.sessions).run(alarm))
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>> {
        Box::pin(async { acquire::take(&self.sessions, claim, &self.name).await })
    }

    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
        Box::pin(self.sessions.renew(leases, report))
    }

    fn release<'a>(&'a self, release: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>> {
        Box::pin(async { Ok(self.release_lock(release).await?.into()) })
    }

    fn holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>> {
        Box::pin(async { Inspector::new(&self.sessions).await?.holder(key).await })
    }

    fn members<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<Holder>, StoreError>> {
        Box::pin(async { Inspector::new(&self.sessions).await?.members(key).await })
    }

    fn waiters<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<Box<str>>, StoreError>> {
        Box::pin(async { Inspector::new(&self.sessions).await?.waiters(key).await })
    }

    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>> {
        Box::pin(async { Inspector::new(&self.sessions).await?.keys(prefix).await })
    }
}
