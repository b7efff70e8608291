//! [`Etcd`]: etcd's leases as sessions, and the layout of the keys.
//!
//! | key below the prefix | what it is |
//! | --- | --- |
//! | `<lock>/<name>` | the entry of a claim |
//! | `.leases/<id>` | the marker of a session, named after its first lease |
//! | `.done/<lock>` | the record of `once` |
//!
//! etcd can watch keys, but not leases. So each session has a *marker*: an empty key that is deleted with the lease.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use contract::internal::{Clock, StoreErrorExt as _, lock};
use contract::{StoreError, Token};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use transport::sessions::names::encode_key;
use transport::sessions::{Session, SessionBackend};
use transport::{Lane, Latency, Need, Pool};

use super::client::{Client, random_lease_id};
use super::connector::Connector;
use super::election::Leases;
use super::error::{is_lease_gone, is_login_stale};
use super::keys::{AssignedKey, KeyNames};
use super::messages::{LeaseResponse, PutRequest, RangeRequest};

/// How many keys share a lease at most. etcd deletes them in one step when the lease ends, and other writes wait
/// meanwhile.
const MAX_KEYS: usize = 1_000;
/// The same for a client with a login. For each key that is written, etcd checks the user's permission for all keys
/// that its lease already has, so each lock would cost more than the one before.
const MAX_KEYS_WITH_LOGIN: usize = 100;
/// How many keys move to a new lease at a time. A manager may have thousands, which would otherwise fill the connection
/// after each election, just when the calls that have waited for it arrive.
const MAX_MOVES: usize = 64;
/// The delay before the marker of a lease is watched again after an error. There is no hurry, because refreshes notice
/// the end of the lease too.
const WATCH_DELAY: Duration = Duration::from_millis(500);

/// The connections to a cluster of etcd.
#[derive(Debug)]
pub(super) struct Etcd {
    pub(super) pool: Pool<Connector>,
    /// The beginning of all keys.
    prefix: String,
    pub(super) keys: Arc<KeyNames>,
    /// How many keys share a lease at most.
    pub(super) max_keys: usize,
    /// Has [`MAX_MOVES`] permits, for all sessions together.
    moves: Semaphore,
    /// The term that the last refresh of any session has seen.
    term: Mutex<Option<u64>>,
}

impl Etcd {
    pub(super) fn new(connector: Connector, prefix: String, manager_id: u64) -> Self {
        let max_keys = if connector.has_login { MAX_KEYS_WITH_LOGIN } else { MAX_KEYS };
        Self {
            pool: Pool::new(connector),
            prefix,
            keys: KeyNames::new(manager_id),
            max_keys,
            moves: Semaphore::new(MAX_MOVES),
            term: Mutex::default(),
        }
    }

    pub(super) async fn client(&self) -> Result<Arc<Client>, StoreError> {
        self.pool.connection().await
    }

    /// Returns the client for a request that keeps or frees a lock, or writes a record; see [`Need::Upkeep`].
    pub(super) async fn upkeep_client(&self) -> Result<Arc<Client>, StoreError> {
        self.pool.connection_for(Need::Upkeep).await
    }

    /// The beginning of the keys of all locks that begin with `key`.
    pub(super) fn path(&self, key: &str) -> String {
        format!("{}/{}", self.prefix, encode_key(key, |_| false))
    }

    /// The beginning of the keys of one lock.
    pub(super) fn directory(&self, key: &str) -> String {
        self.path(key) + "/"
    }

    /// The key of the record of a lock.
    pub(super) fn record_key(&self, key: &str) -> String {
        format!("{}/.done/{}", self.prefix, encode_key(key, |_| false))
    }

    /// The key of the value of a record. It is not below `<prefix>/`, so that the permission to look at locks does not
    /// include the application's data.
    pub(super) fn value_key(&self, key: &str) -> String {
        format!("{}.values/{}", self.prefix, encode_key(key, |_| false))
    }

    /// Creates a lease. etcd may grant more time than was requested. A lease whose reply is lost has no keys, and
    /// simply expires.
    pub(super) async fn grant(
        &self,
        lane: Lane<'_>,
        ttl: Duration,
    ) -> Result<LeaseResponse, StoreError> {
        let id = random_lease_id()?;
        let seconds = i64::try_from(ttl.as_millis().div_ceil(1_000)).unwrap_or(i64::MAX);
        let grant = |client: Arc<Client>| async move { client.grant(lane, id, seconds).await };
        self.with_valid_login(grant).await
    }

    /// Sends a request that many calls wait for, and repeats it if its login has expired. The manager repeats each call
    /// only once. In a burst, that second try may wait for another lease which was requested with the same login.
    async fn with_valid_login<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        request: impl Fn(Arc<Client>) -> F,
    ) -> Result<T, StoreError> {
        match request(self.upkeep_client().await?).await {
            Err(error) if is_login_stale(&error) => {}
            result => return result,
        }
        request(self.upkeep_client().await?).await
    }

    /// Waits until a key no longer exists.
    async fn wait_until_deleted(&self, key: &str) -> Result<(), StoreError> {
        loop {
            let client = self.client().await?;
            let found = client.range(Lane::Renewal, RangeRequest::one(key)).await?;
            if found.kvs.is_empty() {
                return Ok(());
            }
            let revision = found.header.unwrap_or_default().revision;
            client.watch_deletions(vec![(key.into(), Vec::new())], revision, |_| true).await?;
        }
    }
}

impl SessionBackend for Etcd {
    type Handle = Leases;
    type Name = AssignedKey;

    fn latency(&self) -> &Latency {
        self.pool.latency()
    }

    /// The lease lasts a third longer, so that a lock that is taken between two refreshes has its whole ttl.
    async fn begin(&self, ttl: Duration) -> Result<Session<Leases>, StoreError> {
        // Connects first, so that the time for it is not taken off the lease.
        self.client().await?;
        let sent = Clock::Machine.now();
        let term_before = *lock(&self.term);
        let granted = self.grant(Lane::Renewal, ttl * 4 / 3).await?;
        // Before its first refresh, a manager knows no term, and takes the one in the reply. That term is too new only
        // if the leader hangs during this very request, whereas asking first would cost every first lock a round trip.
        let term = term_before.unwrap_or(granted.term());
        let marker = format!("{}/.leases/{:x}", self.prefix, granted.id);
        let put = &PutRequest::new(&marker, &[], granted.id);
        self.with_valid_login(|client| async move { client.put(Lane::Renewal, put.clone()).await })
            .await?;
        let lifetime = Duration::from_secs(granted.ttl.unsigned_abs());
        Ok(Session::new(Leases::new(marker, &granted, term), lifetime, sent))
    }

    async fn refresh(
        &self,
        session: &Session<Leases>,
    ) -> Result<Option<HashSet<String>>, StoreError> {
        let leases = &session.handle;
        let client =
            self.pool.connection_for(Need::Renewal { retry_after: session.retry_after() }).await?;
        let Some(refreshed) = leases.refresh(&client).await? else { return Ok(None) };
        *lock(&self.term) = Some(refreshed.term);
        // A former leader revokes a lease no sooner than a lifetime after the last refresh that it saw, and the keys
        // usually move long before that. But after half a lifetime without a refresh, they should move before the
        // holders get more time. The wait is short, because a late renewal loses the lock for certain.
        let is_urgent = !session.shortfall(session.lifetime / 2).is_zero();
        if is_urgent && refreshed.is_at_risk {
            let after_move = async {
                leases.move_ended.notified().await;
                leases.refresh(&client).await
            };
            let again = timeout(session.lifetime / 10, after_move).await;
            match again.unwrap_or_else(|_| Err(StoreError::no_reply())) {
                Ok(again) => return Ok(again.map(|again| again.entries)),
                // The first refresh has still prolonged the session.
                Err(error) => tracing::debug!(%error, "the move of a session is not confirmed yet"),
            }
        }
        Ok(Some(refreshed.entries))
    }

    /// Makes one attempt for each refresh that asks for it, so a failed move needs no timer of its own.
    async fn follow_election(&self, session: &Session<Leases>) -> Result<(), StoreError> {
        let leases = &session.handle;
        leases.move_needed.notified().await;
        let move_keys =
            |client: Arc<Client>| async move { leases.move_keys(&client, &self.moves).await };
        let moved = self.with_valid_login(move_keys).await;
        // A refresh may miss a lease that was only just created, but etcd orders a write after that creation. So if a
        // write does not find the new lease, the lease has really ended, and the keys that had moved to it are gone.
        if moved.as_ref().is_err_and(is_lease_gone) {
            session.end();
        }
        leases.move_ended.notify_waiters();
        moved
    }

    async fn ended(&self, session: &Session<Leases>) {
        while let Err(error) = self.wait_until_deleted(&session.handle.marker).await {
            tracing::debug!(%error, "the watch of a session is interrupted");
            sleep(WATCH_DELAY).await;
        }
    }

    async fn find(
        &self,
        _: &Session<Leases>,
        key: &str,
    ) -> Result<Option<(Token, i64)>, StoreError> {
        // Upkeep, because this is the first step of deleting a stray entry, which blocks its lock.
        let found = self.upkeep_client().await?.first(Lane::Other, RangeRequest::one(key)).await?;
        Ok(found.and_then(|found| Some((found.token()?, found.create_revision))))
    }

    async fn delete(
        &self,
        _: &Session<Leases>,
        key: &str,
        token: Token,
        revision: Option<i64>,
    ) -> Result<bool, StoreError> {
        if revision.is_some() {
            return self.upkeep_client().await?.delete_owned(key, token).await;
        }
        // The creation has had no reply, and may still arrive. If another claim had the same name by then, the late
        // request would overwrite its key. So the name is retired, and that makes it safe to delete without comparing
        // the token. This also works in a full database, which is one cause of such unknown outcomes.
        self.keys.begin_generation();
        self.upkeep_client().await?.delete(key).await
    }
}
