//! [`Claim`]: one attempt to take a lock, and its outcome.

use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use super::footprint::Footprint;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
use super::holder::Holder;
use super::limit::Limit;
use super::release::{Release, Standing};
use crate::clock::now;
use crate::fence::Fence;
use crate::jitter::Jitter;
use crate::key::Key;
use crate::sync::lock;
use crate::token::Token;

/// The delay before a waiting request is repeated after a failure; jitter adds up to half of it.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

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
    /// How many holders the claim allows at a time.
    pub limit: Limit,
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
    /// The first attempt of a request for a plain lock.
    pub(crate) fn new(
        key: Key,
        token: Token,
        ttl: Duration,
        wait_until: Option<Instant>,
        max_outage: Duration,
    ) -> Self {
        let (footprint, keeper, key_error, contact) = Default::default();
        Self {
            key,
            token,
            ttl,
            wait_until,
            attempt: 0,
            fenced: false,
            limit: Limit::ONE,
            max_outage,
            footprint,
            keeper,
            key_error,
            contact,
        }
    }

    /// The release of whatever the claim may have taken.
    pub(crate) fn abandon(&self) -> Release {
        Release {
            limit: self.limit,
            ..Release::new(self.key.clone(), self.token, Standing::Abandoned)
        }
    }

    /// Records what [keeps](super::Holder::kept_by) the lock, before the claim ends with [`Acquired::Busy`].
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
    pub(super) fn busy(holder: Option<Holder>) -> Self {
        let expires_in = holder.as_ref().and_then(|holder| holder.expires_in);
        Self::Busy { holder: holder.map(|holder| holder.token), expires_in }
    }
}
