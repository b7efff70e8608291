//! [`Claim`]: one attempt to take a lock, and [`Acquired`]: its outcome.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::holder::{Holder, Limit};
use super::lease::{Release, Standing};
use crate::error::StoreError;
use crate::fence::Fence;
use crate::internal::clock::now;
use crate::internal::patience::{self, Event};
use crate::internal::retry;
use crate::internal::store::ClaimInternals;
use crate::key::Key;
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
/// let ttl = Duration::from_secs(30);
/// let claim = Claim::new("order:7".into(), Token::random()?, ttl, Some(Instant::now()));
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
    internals: ClaimInternals,
}

impl Claim {
    /// Creates the first attempt to take a plain lock without a fence. The test of a store can change that through
    /// the public fields; see the [example](super#testing-a-store).
    #[must_use]
    pub fn new(key: Key, token: Token, ttl: Duration, wait_until: Option<Instant>) -> Self {
        Self {
            key,
            token,
            ttl,
            wait_until,
            attempt: 0,
            fenced: false,
            limit: Limit::ONE,
            internals: ClaimInternals::default(),
        }
    }

    /// Records what [keeps](super::Holder::kept_by) the lock, before the claim ends with [`Acquired::Busy`].
    pub fn note_keeper(&self, keeper: impl Into<Box<str>>) {
        let _ = self.internals.keeper.set(keeper.into());
    }

    /// Records that the store has replied, and the claim goes on waiting. A store calls this after each such reply.
    ///
    /// If the claim fails later, the manager then releases its token, which may have a position in a queue. It also
    /// measures the outage from that failure, or from a long silence just before it, and not from the start of the
    /// call. Otherwise, a call that has waited for a minute would give up at its first error.
    pub fn note_reply(&self) {
        self.internals.has_waited.store(true, Ordering::Relaxed);
        patience::note(Event::Queued);
    }
}

/// The methods of [`Claim`] that only our own crates use.
#[doc(hidden)]
pub trait ClaimExt: Sized {
    fn internals(&self) -> &ClaimInternals;

    /// Returns the release of whatever the claim may have taken: the lock, or a position in its queue.
    fn abandon(&self) -> Release;

    /// Whether the store has replied while the claim waited. The claim may then have a position in a queue.
    fn has_waited(&self) -> bool;

    /// Returns whether a store should repeat a request that has failed while the claim waits, and waits for the
    /// delay first if so. The same token is used again, which keeps the claim's position in the queue.
    fn outlasts_failure(&self, error: &StoreError) -> impl Future<Output = bool> + Send;
}

impl ClaimExt for Claim {
    fn internals(&self) -> &ClaimInternals {
        &self.internals
    }

    fn abandon(&self) -> Release {
        Release {
            limit: self.limit,
            ..Release::new(self.key.clone(), self.token, Standing::Abandoned)
        }
    }

    fn has_waited(&self) -> bool {
        self.internals.has_waited.load(Ordering::Relaxed)
    }

    async fn outlasts_failure(&self, error: &StoreError) -> bool {
        // Before its first reply, the claim has no position to keep.
        let repeats =
            self.has_waited() && patience::note(Event::FailingBy(now())).may_retry(error, now());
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

/// Returns the outcome for a busy lock. `holder` is `None` if it left between the refusal and the lookup.
pub fn busy(holder: Option<Holder>) -> Acquired {
    let expires_in = holder.as_ref().and_then(|holder| holder.expires_in);
    Acquired::Busy { holder: holder.map(|holder| holder.token), expires_in }
}
