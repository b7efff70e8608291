//! [`Etcd`]: the leases of etcd, which keep the keys of locks.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::client::Client;
use super::connector::Connector;
use super::keys::{Assigned, Keys};
use super::messages::{PutRequest, RangeRequest};
use super::txn::Request;
use crate::backend::remote::pool::Pool;
use crate::backend::remote::sender::Lane;
use crate::backend::sessions::backend::Backend;
use crate::backend::sessions::path::segment;
use crate::backend::sessions::session::Session;
use crate::clock::lease::Clock;
use crate::store::StoreError;
use crate::token::Token;

/// How many keys share a lease at most: a lease with many keys holds up the server when it ends.
pub(super) const MAX_KEYS: usize = 1_000;
/// How long to wait before a lease is watched again after an error.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The connections to a cluster of etcd.
#[derive(Debug)]
pub(super) struct Etcd {
    pool: Pool<Connector>,
    /// The beginning of all keys.
    prefix: String,
    timeout: Duration,
    pub(super) keys: Arc<Keys>,
}

impl Etcd {
    pub(super) fn new(
        connector: Connector,
        prefix: String,
        timeout: Duration,
        manager: u64,
    ) -> Self {
        Self { pool: Pool::new(connector), prefix, timeout, keys: Keys::new(manager) }
    }

    pub(super) async fn client(&self) -> Result<Arc<Client>, StoreError> {
        self.pool.connection().await
    }

    /// The beginning of the keys of all locks that begin with `key`.
    pub(super) fn path(&self, key: &str) -> String {
        format!("{}/{}", self.prefix, segment(key, |_| false))
    }

    /// The beginning of the keys of one lock.
    pub(super) fn directory(&self, key: &str) -> String {
        self.path(key) + "/"
    }

    /// The key of the record of a lock.
    pub(super) fn record(&self, key: &str) -> String {
        format!("{}/.done/{}", self.prefix, segment(key, |_| false))
    }

    /// Moves a key to a lease of its own, which outlives this process. Returns whether the token had the key.
    pub(super) async fn keep(
        &self,
        key: &str,
        token: Token,
        keep: Duration,
    ) -> Result<bool, StoreError> {
        let (lease, _) = self.grant(Lane::Release, keep).await?;
        let put = PutRequest { key: key.into(), value: token.as_bytes().to_vec(), lease };
        self.client().await?.release(key, token, Request::Put(put)).await
    }

    /// A key that ends together with a lease.
    fn marker(&self, lease: i64) -> String {
        format!("{}/.leases/{lease:x}", self.prefix)
    }

    /// Creates a lease, and returns its time to live. Its id is chosen here, so that a lost reply leaves
    /// nothing without a name.
    pub(super) async fn grant(
        &self,
        lane: Lane<'_>,
        ttl: Duration,
    ) -> Result<(i64, Duration), StoreError> {
        let random = Token::random().map_err(|error| StoreError::refused(error.to_string()))?;
        let id = i64::try_from(random.seed() >> 1).unwrap_or(1).max(1);
        let seconds = i64::try_from(ttl.as_millis().div_ceil(1_000)).unwrap_or(i64::MAX);
        let granted = self.client().await?.grant(lane, id, seconds).await?;
        Ok((id, Duration::from_secs(granted.unsigned_abs())))
    }

    /// Waits until a key no longer exists.
    async fn gone(&self, key: &str) -> Result<(), StoreError> {
        loop {
            let client = self.client().await?;
            let found = client.range(Lane::Renewal, RangeRequest::one(key)).await?;
            if found.kvs.is_empty() {
                return Ok(());
            }
            let revision = found.header.unwrap_or_default().revision;
            client.deleted(vec![(key.into(), Vec::new())], revision, |_| true).await?;
        }
    }
}

impl Backend for Etcd {
    /// The id of a lease.
    type Handle = i64;
    type Name = Assigned;

    fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The lease lasts a third longer, so that a lock that is taken between two refreshes has its whole ttl.
    async fn begin(&self, ttl: Duration) -> Result<Session<i64>, StoreError> {
        self.client().await?; // the time to connect does not count against the lease
        let sent = Clock::Machine.now();
        let (lease, ttl) = self.grant(Lane::Renewal, ttl * 4 / 3).await?;
        let put = PutRequest { key: self.marker(lease).into_bytes(), value: Vec::new(), lease };
        self.client().await?.put(Lane::Renewal, put).await?;
        Ok(Session::new(lease, ttl, sent))
    }

    /// Old servers confirm keep-alives of leases that are gone, and a leader that has lost its majority goes
    /// on confirming. Therefore, the keys of the lease and a read by a majority have to confirm it as well.
    async fn refresh(&self, session: &Session<i64>) -> Result<Option<HashSet<String>>, StoreError> {
        let (lease, patience) = (session.handle, session.lifetime / 10);
        let client = self.pool.connection_within(patience).await?;
        if !client.keep_alive(lease).await? {
            return Ok(None);
        }
        let marker = self.marker(lease);
        let read = client.first(Lane::Renewal, RangeRequest::one(&marker));
        let (Some(keys), Some(_)) = tokio::try_join!(client.keys_of(lease), read)? else {
            return Ok(None);
        };
        let keys = keys.into_iter().filter_map(|key| String::from_utf8(key).ok());
        Ok(Some(keys.filter(|key| *key != marker).collect()))
    }

    async fn ended(&self, session: &Session<i64>) {
        while self.gone(&self.marker(session.handle)).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }

    async fn find(&self, _: &Session<i64>, key: &str) -> Result<Option<(Token, i64)>, StoreError> {
        let found = self.client().await?.first(Lane::Other, RangeRequest::one(key)).await?;
        Ok(found.and_then(|found| Some((found.token()?, found.create_revision))))
    }

    async fn delete(
        &self,
        _: &Session<i64>,
        key: &str,
        token: Token,
        revision: Option<i64>,
    ) -> Result<bool, StoreError> {
        if revision.is_some() {
            return self.client().await?.delete_owned(key, token).await;
        }
        self.keys.begin_generation();
        self.client().await?.delete(key).await
    }
}
