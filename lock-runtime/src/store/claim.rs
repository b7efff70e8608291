//! [`Claim`]: one attempt to take a lock, and [`Acquired`]: its outcome.
//!
//! The public fields of a claim are the request. The private ones carry notes back from the store to the manager:
//! whether anything was sent, and whether the store has replied. They are in the claim and not in the result, because
//! the manager needs them most when `acquire` has failed or was dropped. It decides by them whether the token has to
//! be released, and when an outage began.

use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use super::holder::{Holder, Limit};
use super::lease::{Release, Standing};
use super::patience;
use super::retry::{self, Retry, Situation};
use super::send_report::SendReport;
use crate::clock::now;
use crate::error::store::StoreError;
use crate::fence::Fence;
use crate::key::Key;
use crate::sync::lock;
use crate::token::Token;

/// One attempt to take a lock.
///
/// Each attempt has a new token. A request of an earlier attempt may still be on its way, and so may the release
/// that cleans up after it. With the same token, that release could free the lock of this attempt.
///
/// ```
/// # use std::time::{Duration, Instant};
/// # use lock_runtime::Token;
/// use lock_runtime::store::Claim;
///
/// // A store that polls asks this after each try that has found the lock busy.
/// fn may_wait(claim: &Claim) -> bool {
///     claim.wait_until.is_none_or(|until| Instant::now() < until)
/// }
///
/// let (ttl, max_outage) = (Duration::from_secs(30), Duration::from_secs(5));
/// let claim = Claim::new("order:7".into(), Token::random()?, ttl, Some(Instant::now()), max_outage);
/// assert!(!may_wait(&claim));
/// # Ok::<_, lock_runtime::store::StoreError>(())
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct Claim {
    /// The lock.
    pub key: Key,
    /// The token that is to hold it.
    pub token: Token,
    /// How long the lease lives without renewal.
    pub ttl: Duration,
    /// When the wait for a busy lock ends, or `None` to wait forever. With a past instant, the store tries once.
    pub wait_until: Option<Instant>,
    /// The number of earlier attempts of the same request that ended with [`Acquired::Again`].
    pub attempt: u32,
    /// Whether the grant needs a fence number.
    pub fenced: bool,
    /// How many holders the claim allows at a time.
    pub limit: Limit,
    /// For how long a store may repeat failed requests by itself, to keep a waiter's position in its queue. A store
    /// without a queue just returns the error, and the manager retries.
    pub max_outage: Duration,
    /// Whether the call has `once`, and the store may look for the record in the step that grants the lock.
    pub(crate) checks_record: bool,
    /// Set by a store that has looked, and found no record at or after the grant. Otherwise, the manager reads it.
    pub(crate) unrecorded: OnceLock<()>,
    pub(crate) send_report: SendReport,
    /// Set by [`Self::note_keeper`].
    pub(crate) keeper: OnceLock<Box<str>>,
    /// Set by [`Self::reject_key`].
    pub(crate) key_error: OnceLock<String>,
    reachability: Mutex<Reachability>,
}

/// What a waiting claim has seen of its store, by which an outage is measured.
#[derive(Debug, Default)]
struct Reachability {
    /// Whether the store has replied while the claim waited.
    has_replied: bool,
    /// When the current outage began; see [`Claim::note_failure`].
    failing_since: Option<Instant>,
}

impl Claim {
    /// Creates the first attempt to take a plain lock without a fence. The test of a store can change that through
    /// the public fields; see the [example](super#testing-a-store).
    #[must_use]
    pub fn new(
        key: Key,
        token: Token,
        ttl: Duration,
        wait_until: Option<Instant>,
        max_outage: Duration,
    ) -> Self {
        Self {
            key,
            token,
            ttl,
            wait_until,
            attempt: 0,
            fenced: false,
            limit: Limit::ONE,
            max_outage,
            checks_record: false,
            unrecorded: OnceLock::new(),
            send_report: SendReport::default(),
            keeper: OnceLock::new(),
            key_error: OnceLock::new(),
            reachability: Mutex::default(),
        }
    }

    /// Returns the release of whatever the claim may have taken: the lock, or a position in its queue.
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

    /// Records that the store has replied, and the claim goes on waiting. A store calls this after each such reply.
    ///
    /// If the claim fails later, the manager then releases its token, which may have a position in a queue. It also
    /// measures the outage from that failure, or from a long silence just before it, and not from the start of the
    /// call. Otherwise, a call that has waited for a minute would give up at its first error.
    pub fn note_reply(&self) {
        *lock(&self.reachability) = Reachability { has_replied: true, failing_since: None };
        patience::note_queued();
    }

    /// Whether the store has replied while the claim waited. The claim may then have a position in a queue.
    pub(crate) fn has_waited(&self) -> bool {
        lock(&self.reachability).has_replied
    }

    /// Records that a request has failed, and returns when the outage began: at the first failure since the last reply,
    /// or earlier if [a long silence](patience::note_silence) came before that failure.
    pub(crate) fn note_failure(&self) -> Instant {
        *lock(&self.reachability).failing_since.get_or_insert_with(|| patience::note_failure(now()))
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
            allowance: patience::allowance(),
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
///
/// ```
/// # use std::time::{Duration, Instant};
/// # use lock_runtime::Fence;
/// use lock_runtime::store::Acquired;
///
/// # fn insert_if_free() -> Result<u64, (String, Duration)> { Ok(1) }
/// let sent = Instant::now(); // before the request, not after its reply
/// let outcome = match insert_if_free() {
///     Ok(number) => Acquired::Granted { sent, fence: Some(Fence::new(number)), contended: false },
///     Err((token, left)) => Acquired::Busy { holder: Some(token.into()), expires_in: Some(left) },
/// };
/// assert!(matches!(outcome, Acquired::Granted { .. }));
/// ```
#[derive(Debug)]
pub enum Acquired {
    /// The token has held the lock since some instant after `sent`.
    Granted {
        /// An instant before the store began to count the ttl, usually just before the successful request was sent.
        /// The holder counts from here. With a later instant, it could still run when the store has freed the key.
        sent: Instant,
        /// The number of the grant, greater than those of all earlier grants of this lock that have one.
        /// Required if the claim is [fenced](Claim::fenced); otherwise it is not used.
        fence: Option<Fence>,
        /// Whether other clients are known to wait for the lock. It only sets the [`Standing`] of the release.
        contended: bool,
    },
    /// Another holder has the lock, and the wait is over.
    Busy {
        /// The token of the holder, or what another program wrote into the key.
        holder: Option<Box<str>>,
        /// How long until the key expires; `None` if it never does.
        expires_in: Option<Duration>,
    },
    /// The lock was not granted, and the token holds nothing. The manager makes another attempt at once, under a new
    /// token. So the store has to pause before it returns this, and to return `Busy` once the wait is over.
    Again,
    /// The key holds something other than a lock.
    NotALock {
        /// The type of the key's content.
        kind: String,
    },
}

impl Acquired {
    /// Returns the outcome for a busy lock. `holder` is `None` if it left between the refusal and the lookup.
    pub(crate) fn busy(holder: Option<Holder>) -> Self {
        let expires_in = holder.as_ref().and_then(|holder| holder.expires_in);
        Self::Busy { holder: holder.map(|holder| holder.token), expires_in }
    }
}
