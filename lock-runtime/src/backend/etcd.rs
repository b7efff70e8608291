//! Locks in etcd: each request has a key of its own below that of the lock, and the oldest one holds it.

mod acquire;
mod batches;
mod client;
mod connector;
mod error;
mod grpc;
mod inspect;
mod keys;
mod lease;
mod messages;
mod records;
mod txn;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use self::connector::Connector;
use self::lease::Etcd;
use self::records::Records;
use super::options::Options;
use super::remote::address::ServerList;
use super::sessions::backend::Backend as _;
use super::sessions::{BATCHING, Sessions};
use crate::clock::now;
use crate::error::LockError;
use crate::key::Key;
use crate::store::{
    Acquired, Alarm, Batching, BoxFuture, Claim, Holder, Owned, Release, Renewal, Report, Standing,
    Store, StoreError,
};
use crate::token::Token;

/// The port of members.
const PORT: u16 = 2_379;
/// The beginning of all keys if the URL names none.
const PREFIX: &str = "lock-runtime";

/// The delay before a cluster without a leader is asked again.
const ELECTION_DELAY: Duration = Duration::from_millis(100);

/// Keeps locks in a cluster of etcd.
#[derive(Debug)]
struct EtcdStore {
    name: String,
    sessions: Arc<Sessions<Etcd>>,
    records: Records,
}

/// Opens the store of a URL.
pub(crate) fn open(url: &str, options: &Options) -> Result<Arc<dyn Store>, LockError> {
    let scheme = url.split(':').next().unwrap_or_default();
    let group = ServerList::parse(url, PORT).map_err(LockError::not_configured)?;
    let connector = Connector::new(scheme, &group, options).map_err(LockError::not_configured)?;
    let prefix = if group.path.is_empty() { PREFIX.to_owned() } else { group.path.clone() };
    let manager =
        Token::random().map_err(|error| LockError::not_configured(error.to_string()))?.seed();
    let store = Etcd::new(connector, prefix, options.timeout, manager);
    let sessions = Arc::new(Sessions::new(store));
    let records = Records::new(Arc::clone(&sessions.backend));
    Ok(Arc::new(EtcdStore { name: group.name(scheme), sessions, records }))
}

impl EtcdStore {
    async fn release_lock(&self, release: &Release) -> Result<bool, StoreError> {
        let etcd = &self.sessions.backend;
        if release.standing == Standing::Revoked {
            return inspect::revoke(etcd, &release.key, release.token).await;
        }
        let Some(entry) = self.sessions.entry(&release.token) else { return Ok(false) };
        let Some(keep) = release.keep() else { return self.sessions.delete(&entry).await };
        entry.end_at(now() + keep);
        etcd.keep(entry.name.as_ref(), entry.token, keep).await
    }
}

impl Store for EtcdStore {
    fn name(&self) -> &str {
        &self.name
    }

    /// Each request reads the whole queue.
    fn max_waiters(&self) -> usize {
        64
    }

    fn has_groups(&self) -> bool {
        true
    }

    fn has_records(&self) -> bool {
        true
    }

    fn verify(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async {
            let until = now() + self.sessions.backend.timeout();
            loop {
                match inspect::holder(&self.sessions.backend, &"lock".into()).await {
                    // The members may be electing a leader.
                    Err(error) if !error.is_refused() && now() < until => {
                        sleep(ELECTION_DELAY).await;
                    }
                    found => return found.map(drop),
                }
            }
        })
    }

    fn batching(&self) -> Batching {
        BATCHING
    }

    fn start(&self, alarm: Alarm) -> BoxFuture<'_, ()> {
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
        Box::pin(async { inspect::holder(&self.sessions.backend, key).await })
    }

    fn members<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<Holder>, StoreError>> {
        Box::pin(async { inspect::members(&self.sessions.backend, key).await })
    }

    fn record<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Duration>, StoreError>> {
        Box::pin(async { self.records.read(key).await })
    }

    fn set_record<'a>(
        &'a self,
        key: &'a Key,
        keep: Duration,
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move { self.records.write(key, keep).await })
    }

    fn waiters<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<Box<str>>, StoreError>> {
        Box::pin(async { inspect::waiters(&self.sessions.backend, key).await })
    }

    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>> {
        Box::pin(async { inspect::keys(&self.sessions.backend, prefix).await })
    }
}
