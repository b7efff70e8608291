//! [`QueueStore`]: the protocol for one server that decides alone, with a fair queue of waiters.

mod acquire;
mod arguments;
mod contention;
mod group;
pub(crate) mod lua;
mod pending;
mod record;
mod release;
mod renew;
mod word;

use std::sync::Arc;
use std::time::Duration;

use self::contention::Contention;
use self::pending::Pending;
use self::word::Word;
use super::client::config::{Config, PushHandler};
use super::client::connection::{Connection, PerConnection};
use super::client::script::Script;
use super::fences::{Floor, ReportedEpoch};
use super::inspect;
use super::keys::{Keys, key_error};
use super::topology::monitor::Monitor;
use super::topology::router::Router;
use crate::key::Key;
use crate::store::{
    Acquired, Alarm, BoxFuture, Claim, Holder, Limit, Owned, Release, Renewal, Report, Standing,
    Store, StoreError,
};
use crate::token::connection_name_of;

static ACQUIRE: Script = Script::new(lua::ACQUIRE);
static UNLOCK: Script = Script::new(lua::UNLOCK);
static RELEASE: Script = Script::new(lua::RELEASE);

/// Keeps each lock in one server, as a string with an expiry: the [`Word`] of its holder, which is its token with a
/// prefix.
///
/// A lock that is free, and that no client waits for, is taken by one `SET NX` and released by one
/// compare-and-delete. The scripts do the rest: they mark the word once a client waits, so that the
/// compare-and-delete of its holder fails, and the release hands the lock over.
#[derive(Debug)]
pub(super) struct QueueStore {
    name: String,
    router: Router,
    monitor: Monitor,
    pending: Arc<Pending>,
    contention: Contention,
    /// Whether a message proves a grant.
    trusts_messages: bool,
    epochs: PerConnection<std::sync::Mutex<ReportedEpoch>>,
    floor: Floor,
}

impl QueueStore {
    /// Creates the store with this name, on the servers that `router` builds from a configuration.
    ///
    /// In a cluster, no message proves a grant: nodes forward messages to each other, so a message may come
    /// from a master that was replaced. With replicas, a hand-over has to be acknowledged first.
    pub(super) fn new(
        name: String,
        fence_floor: u64,
        config: Config,
        router: impl FnOnce(Config) -> Router,
    ) -> Self {
        let pending = Arc::<Pending>::default();
        let is_asynchronous = config.replication.is_asynchronous();
        let router = router(Config { on_push: deliver_to(&pending), ..config });
        let trusts_messages = is_asynchronous && !router.is_cluster();
        let (epochs, floor) = (PerConnection::default(), Floor::new(fence_floor));
        let (monitor, contention) = (Monitor::default(), Contention::new());
        Self { name, router, monitor, pending, contention, trusts_messages, epochs, floor }
    }

    /// Sends a request to the server that keeps a lock.
    async fn send<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        key: &Key,
        request: impl Fn(Connection) -> F,
    ) -> Result<T, StoreError> {
        self.router.send(key.as_str(), self.router.connection(key.as_str()).await?, request).await
    }

    async fn find_keys(&self, prefix: &str) -> Result<Vec<Key>, StoreError> {
        let mut keys = Vec::new();
        for connection in self.router.connections().await? {
            let found = inspect::keys(&connection, prefix, word::is_word).await?;
            keys.extend(found.locks);
            for name in found.redirected {
                let query =
                    async |connection| inspect::holds_lock(&connection, &name, word::is_word).await;
                if self.router.send(&name, self.router.connection(&name).await?, query).await? {
                    keys.push(name.into());
                }
            }
        }
        Ok(keys)
    }
}

/// Delivers push messages to the pending acquires.
fn deliver_to(pending: &Arc<Pending>) -> Arc<PushHandler> {
    let pending = Arc::downgrade(pending);
    Arc::new(move |channel, payload| {
        if let Some(pending) = pending.upgrade() {
            pending.deliver(channel, payload);
        }
    })
}

impl Store for QueueStore {
    fn name(&self) -> &str {
        &self.name
    }

    fn shard(&self, key: &Key) -> u64 {
        self.router.shard(key.as_str())
    }

    fn key_error(&self, key: &Key) -> Option<String> {
        key_error(key, &[])
    }

    fn has_groups(&self) -> bool {
        true
    }

    fn has_records(&self) -> bool {
        true
    }

    fn verify(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async { self.router.verify(&self.name).await })
    }

    fn start(&self, _alarm: Alarm) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.router.follow();
            self.monitor.check(&self.router).await;
        })
    }

    fn probe<'a>(&'a self, alarm: &'a Alarm) -> BoxFuture<'a, ()> {
        Box::pin(async {
            self.router.check_masters().await;
            if self.monitor.check(&self.router).await {
                alarm();
            }
        })
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>> {
        Box::pin(async {
            let _unsent = self.pending.end_if_unsent(claim);
            if !claim.fenced
                && claim.limit == Limit::ONE
                && !self.contention.is_recent(claim.key.as_str())
                && let Some(granted) = self.take_free(claim).await?
            {
                return Ok(granted);
            }
            Box::pin(self.take_or_queue(claim)).await
        })
    }

    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
        Box::pin(async {
            if let Err(error) = self.renew_all(leases, report).await {
                (0..leases.len()).for_each(|index| report(index, Err(error.clone())));
            }
        })
    }

    fn release<'a>(&'a self, release: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>> {
        Box::pin(async {
            if release.standing == Standing::Contended {
                self.contention.note(release.key.as_str());
            }
            if let Some(released) = self.unlock(release).await {
                return released;
            }
            let carrier = self.pending.end(release.token);
            Box::pin(self.release_by_script(carrier, release)).await
        })
    }

    fn holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>> {
        Box::pin(async {
            let query = async |connection| inspect::query(&connection, key).await;
            let content = self.send(key, query).await?;
            Ok(content.and_then(|(content, expires_in)| word::holder(content, expires_in)))
        })
    }

    fn members<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<Holder>, StoreError>> {
        Box::pin(async {
            let query = async |connection| group::members(&connection, key).await;
            self.send(key, query).await
        })
    }

    fn record<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Duration>, StoreError>> {
        Box::pin(async { self.read_record(key).await })
    }

    fn set_record<'a>(
        &'a self,
        key: &'a Key,
        keep: Duration,
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move { self.write_record(key, keep).await })
    }

    fn waiters<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<Box<str>>, StoreError>> {
        Box::pin(async {
            let keys = Keys::of(key);
            let query = async |connection| inspect::queue(&connection, &keys, word::is_word).await;
            let words = self.send(key, query).await?;
            let tokens = words.iter().filter_map(|word| Word::token(word));
            Ok(tokens.map(|token| token.to_string().into()).collect())
        })
    }

    fn address<'a>(&'a self, key: &'a Key, token: &'a str) -> BoxFuture<'a, Option<Box<str>>> {
        Box::pin(async {
            let connection = self.router.connection(key.as_str()).await.ok()?;
            inspect::client_field(&connection, &connection_name_of(token)?, "addr=").await
        })
    }

    fn process<'a>(&'a self, key: &'a Key, token: &'a str) -> BoxFuture<'a, Option<Box<str>>> {
        Box::pin(async {
            let connection = self.router.connection(key.as_str()).await.ok()?;
            let name = connection_name_of(token)?;
            let rest = inspect::client_field(&connection, &name, "lib-name=lock-runtime(").await?;
            rest.strip_suffix(')').map(Into::into)
        })
    }

    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>> {
        Box::pin(async { self.find_keys(prefix).await })
    }
}
