//! [`Store`]: the trait of the backends that keep locks.

pub(crate) mod error;
#[cfg(feature = "etcd")]
pub(crate) mod etcd;
pub(crate) mod footprint;
pub(crate) mod memory;
pub(crate) mod options;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(feature = "redis")]
pub(crate) mod redis;
#[cfg(any(feature = "redis", feature = "postgres", feature = "etcd", feature = "zookeeper"))]
pub(crate) mod remote;
pub(crate) mod retry;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
mod sessions;
pub(crate) mod url;
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(crate) mod waiter;
#[cfg(feature = "zookeeper")]
mod zookeeper;

use std::fmt;
use std::future::{Future, ready};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

pub use self::error::StoreError;
use self::footprint::Footprint;
use crate::clock::now;
use crate::fence::Fence;
use crate::jitter::Jitter;
use crate::key::Key;
use crate::sync::lock;
use crate::token::Token;

/// The delay before a waiting request is repeated after a failure; jitter adds up to half of it.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A boxed future, as the methods of [`Store`] return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Keeps locks: takes them under a token and a time to live, renews and releases them by token.
///
/// [`acquire`](Self::acquire) and [`release`](Self::release) run on the caller's runtime;
/// [`start`](Self::start), [`renew`](Self::renew) and background releases run on the manager's own
/// thread. Each future completes by itself, within a bounded time.
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// The address for errors and logs, without a password.
    fn name(&self) -> &str;

    /// Identifies the server that keeps a lock. Renewals of one shard are sent together, and do not
    /// wait for the replies of other shards.
    fn shard(&self, key: &Key) -> u64 {
        let _ = key;
        0
    }

    /// Why this store cannot keep a lock of this name, if it cannot. Calls then fail with
    /// [`InvalidKey`](crate::LockError::InvalidKey), without a request.
    fn key_error(&self, key: &Key) -> Option<String> {
        let _ = key;
        None
    }

    /// Whether waiters are served in order. Otherwise, a manager lets only one of its requests for a lock
    /// compete at a time.
    fn has_queue(&self) -> bool {
        true
    }

    /// Checks that locks can be kept: that the servers reply, and accept what a lock needs. Called by
    /// [`connect`](crate::LockManager::connect).
    ///
    /// # Errors
    ///
    /// Any [`StoreError`].
    fn verify(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(ready(Ok(())))
    }

    /// How renewals are sent together.
    fn batching(&self) -> Batching {
        Batching::default()
    }

    /// Prepares for later calls: connects, and follows the servers for as long as the manager's thread runs, on which
    /// this is called. A failure does not matter, because each later call connects as well.
    ///
    /// The store calls `alarm` when leases may be lost. The manager then renews all of them at once.
    fn start(&self, alarm: Alarm) -> BoxFuture<'_, ()> {
        let _ = alarm;
        Box::pin(ready(()))
    }

    /// Checks that the servers are still those that granted the leases, and calls `alarm` otherwise. Called about
    /// once a second on the manager's thread, but only while it holds locks.
    fn probe<'a>(&'a self, alarm: &'a Alarm) -> BoxFuture<'a, ()> {
        let _ = alarm;
        Box::pin(ready(()))
    }

    /// Takes the lock in one atomic step, or waits for it as long as the claim allows.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`]. After an error that [may have run](StoreError::may_have_run), or that
    /// follows [a reply](Claim::note_reply), the caller releases the token.
    ///
    /// # Cancel safety
    ///
    /// When the future is dropped, the lock may have been taken: the caller releases the token.
    fn acquire<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>>;

    /// Renews leases, and reports the result of each as soon as it is known, with its index.
    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()>;

    /// Releases a lock if the token still holds it.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`]; releasing again is always safe.
    fn release<'a>(&'a self, release: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>>;

    /// Looks up the holder of a lock, without any change; `None` if the lock is free.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`].
    fn holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>>;

    /// Looks up the tokens of the clients that wait for a lock, in the order in which they will get it. A
    /// store without a queue knows none.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`].
    fn waiters<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<Box<str>>, StoreError>> {
        let _ = key;
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Looks up the network address of the process that holds a lock under this token; `None` if the store does
    /// not know it, or may not say it.
    fn address<'a>(&'a self, key: &'a Key, token: &'a str) -> BoxFuture<'a, Option<Box<str>>> {
        let _ = (key, token);
        Box::pin(ready(None))
    }

    /// Looks up the locks whose keys begin with `prefix`, in any order. Some may be free by now.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`].
    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>>;
}

/// The holder of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// Its [token](Token), or what another program wrote into the key.
    pub token: Box<str>,
    /// How long until the lock expires if it is not renewed; `None` if it never does, or is [kept](Self::kept_by).
    pub expires_in: Option<Duration>,
    /// The number of its grant, if the store keeps it: PostgreSQL, etcd and ZooKeeper do.
    pub fence: Option<Fence>,
    /// What keeps the lock although its lease is over, such as an open transaction in PostgreSQL. Its end is
    /// then unknown.
    pub kept_by: Option<Box<str>>,
}

impl Holder {
    /// A holder with this token, whose lease ends in `expires_in`.
    pub fn new(token: impl Into<Box<str>>, expires_in: Option<Duration>) -> Self {
        Self { token: token.into(), expires_in, fence: None, kept_by: None }
    }

    /// The same holder, with the number of its grant.
    #[must_use]
    pub fn with_fence(self, fence: Option<Fence>) -> Self {
        Self { fence, ..self }
    }

    /// The same holder, whose lock is kept beyond its lease by `keeper`: a phrase such as "an open transaction".
    #[must_use]
    pub fn with_keeper(self, keeper: impl Into<Box<str>>) -> Self {
        Self { expires_in: None, kept_by: Some(keeper.into()), ..self }
    }
}

/// How renewals are sent together.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Batching {
    /// The most leases in one request.
    pub size: usize,
    /// Leases that are due within `ttl / early` are renewed together with others: 100 means within a hundredth
    /// of the ttl. A smaller number means fewer requests.
    pub early: u32,
}

impl Default for Batching {
    fn default() -> Self {
        Self { size: 256, early: 400 }
    }
}

/// What a store calls when leases may be lost.
pub type Alarm = Arc<dyn Fn() + Send + Sync>;

/// The result of one renewal.
pub type Renewed = Result<Owned, StoreError>;

/// Receives the result of a renewal, and the index of its lease.
pub type Report<'a> = dyn Fn(usize, Renewed) + Send + Sync + 'a;

/// One attempt to take a lock, under a token of its own.
#[derive(Debug)]
#[non_exhaustive]
pub struct Claim {
    /// The lock.
    pub key: Key,
    /// The token that is to hold it.
    pub token: Token,
    /// How long the lease lives without renewal.
    pub ttl: Duration,
    /// When the wait for a busy lock ends; `None`: never. A past instant: try once.
    pub wait_until: Option<Instant>,
    /// The number of earlier attempts of the same request that ended with [`Acquired::Again`].
    pub attempt: u32,
    /// Whether the grant needs a fence number.
    pub fenced: bool,
    /// How long an outage may last while the claim waits.
    pub max_outage: Duration,
    pub(crate) footprint: Footprint,
    pub(crate) keeper: OnceLock<Box<str>>,
    pub(crate) key_error: OnceLock<String>,
    contact: Mutex<Contact>,
}

/// What a claim that waits knows about its store.
#[derive(Debug, Default)]
struct Contact {
    /// Whether the store has replied while the claim waited.
    has_replied: bool,
    /// When requests began to fail after the last reply.
    failing_since: Option<Instant>,
}

impl Claim {
    pub(crate) fn new(
        key: Key,
        token: Token,
        ttl: Duration,
        wait_until: Option<Instant>,
        attempt: u32,
        fenced: bool,
        max_outage: Duration,
    ) -> Self {
        let (footprint, keeper, key_error, contact) = Default::default();
        Self {
            key,
            token,
            ttl,
            wait_until,
            attempt,
            fenced,
            max_outage,
            footprint,
            keeper,
            key_error,
            contact,
        }
    }

    /// Records what [keeps](Holder::kept_by) the lock, before the claim ends with [`Acquired::Busy`].
    pub fn note_keeper(&self, keeper: impl Into<Box<str>>) {
        let _ = self.keeper.set(keeper.into());
    }

    /// Records why the server cannot keep this key, before the claim fails. The call ends with `InvalidKey`.
    #[cfg(feature = "postgres")]
    pub(crate) fn reject_key(&self, reason: String) {
        let _ = self.key_error.set(reason);
    }

    /// Records a reply of the store while the claim waits. The token is released if the claim fails later.
    pub fn note_reply(&self) {
        *lock(&self.contact) = Contact { has_replied: true, failing_since: None };
    }

    /// Whether the store has replied while the claim waited. The claim may then have a place in a queue.
    pub(crate) fn has_waited(&self) -> bool {
        lock(&self.contact).has_replied
    }

    /// Records that a request has failed, and returns when the outage began.
    pub(crate) fn note_failure(&self) -> Instant {
        *lock(&self.contact).failing_since.get_or_insert_with(now)
    }

    /// Waits for a moment after a request has failed. Returns whether to repeat it under the same token, which
    /// keeps a place in the queue: while there is time to wait, and the outage is short enough.
    #[cfg(any(feature = "redis", feature = "postgres", feature = "etcd", feature = "zookeeper"))]
    pub(crate) async fn outlasts_failure(&self) -> bool {
        let failing_since = self.note_failure();
        let has_time = self.wait_until.is_none_or(|until| now() + RETRY_DELAY < until);
        let may_wait = self.has_waited() && has_time && now() - failing_since < self.max_outage;
        if may_wait {
            retry_delay().await;
        }
        may_wait
    }
}

/// Waits before a request is repeated. With jitter, so that requests that failed together are not repeated together.
pub(crate) async fn retry_delay() {
    tokio::time::sleep(RETRY_DELAY + Jitter::random().up_to(RETRY_DELAY / 2)).await;
}

/// The outcome of a [`Claim`].
#[derive(Debug)]
pub enum Acquired {
    /// The token has held the lock since some instant after `sent`.
    Granted {
        /// An instant before the request that was granted was sent.
        sent: Instant,
        /// The number of the grant, greater than those of all earlier grants of this lock that have one.
        /// Required if the claim is [fenced](Claim::fenced); otherwise it is not used.
        fence: Option<Fence>,
        /// Whether other clients wait for the lock.
        contended: bool,
    },
    /// Another holder has the lock, and the wait is over.
    Busy {
        /// The content of the key.
        holder: Option<Box<str>>,
        /// How long until the key expires; `None` if it never does.
        expires_in: Option<Duration>,
    },
    /// The lock was not granted, and the token holds nothing. There is time left for another
    /// attempt, under a new token.
    Again,
    /// The key holds something other than a lock.
    NotALock {
        /// The type of the key's content.
        kind: String,
    },
}

#[cfg(any(feature = "etcd", feature = "zookeeper"))]
impl Acquired {
    /// The lock is busy; `None` if its holder has left meanwhile.
    fn busy(holder: Option<Holder>) -> Self {
        let expires_in = holder.as_ref().and_then(|holder| holder.expires_in);
        Self::Busy { holder: holder.map(|holder| holder.token), expires_in }
    }
}

/// A lease to renew.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Renewal {
    /// The lock.
    pub key: Key,
    /// Its holder.
    pub token: Token,
    /// The lease's new time to live, from now on.
    pub ttl: Duration,
    /// How long the reply may take before the connection becomes suspect.
    pub patience: Duration,
}

/// A lock to release.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Release {
    /// The lock.
    pub key: Key,
    /// Its holder.
    pub token: Token,
    /// Until when the key stays taken, for `min_hold`.
    pub keep_until: Option<Instant>,
    /// What is known about the token.
    pub standing: Standing,
}

/// What a client knows about a token that it releases. A store may release in different ways, but each
/// way has to be right for every token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Standing {
    /// It was granted the lock, and no other client was seen waiting.
    Uncontended,
    /// It was granted the lock, and other clients wait.
    Contended,
    /// Its claim was abandoned: it may hold the lock, wait for it, or neither.
    Abandoned,
    /// Its lock is taken away from it. This also ends the time for which a released lock is kept.
    Revoked,
}

impl Release {
    /// A release that frees the key at once.
    pub(crate) fn new(key: Key, token: Token, standing: Standing) -> Self {
        Self { key, token, keep_until: None, standing }
    }

    /// How long from now the key stays taken, if at all.
    #[must_use]
    pub fn keep(&self) -> Option<Duration> {
        let keep = self.keep_until?.saturating_duration_since(now());
        (!keep.is_zero()).then_some(keep)
    }
}

/// Whether the key held the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owned {
    /// The key held the token.
    Yes,
    /// The key held the token, and other clients wait for the lock. Only a renewal reports this.
    Contended,
    /// The key was gone, or held something else.
    No,
}

impl From<bool> for Owned {
    fn from(is_owned: bool) -> Self {
        if is_owned { Self::Yes } else { Self::No }
    }
}
