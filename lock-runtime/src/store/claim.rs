//! [`Claim`]: one attempt to take a lock, and its outcome.

use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use super::holder::Holder;
use super::limit::Limit;
use super::release::{Release, Standing};
use super::retry::{self, Retry, Situation};
use super::send_count::SendCount;
use crate::clock::now;
use crate::error::store::StoreError;
use crate::fence::Fence;
use crate::key::Key;
use crate::sync::lock;
use crate::token::Token;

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
    pub(crate) send_count: SendCount,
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
        let (send_count, keeper, key_error, contact) = Default::default();
        Self {
            key,
            token,
            ttl,
            wait_until,
            attempt: 0,
            fenced: false,
            limit: Limit::ONE,
            max_outage,
            send_count,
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

    /// Returns whether a store should repeat a request that has failed while the claim waits, and waits for the
    /// delay first if so. The same token is used again, which keeps the claim's position in the queue.
    pub(crate) async fn outlasts_failure(&self, error: &StoreError) -> bool {
        let failing_since = self.note_failure();
        let situation = Situation {
            // The immediate retry needs a new token, so it is left to the manager.
            is_first_failure: false,
            late_grants: 0,
            wait_left: self.wait_until.map(|until| until.saturating_duration_since(now())),
            outage: now() - failing_since,
            max_outage: self.max_outage,
        };
        // Before its first reply, the claim has no position to keep.
        let repeats = self.has_waited() && retry::decide(error, situation) == Retry::AfterDelay;
        if repeats {
            retry::delay().await;
        }
        repeats
    }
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

impl Acquired {
    /// The lock is busy; `None` if its holder has left meanwhile.
    pub(crate) fn busy(holder: Option<Holder>) -> Self {
        let expires_in = holder.as_ref().and_then(|holder| holder.expires_in);
        Self::Busy { holder: holder.map(|holder| holder.token), expires_in }
    }
}
