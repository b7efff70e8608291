//! The requests about a lock that was granted: [`Renewal`] and [`Release`], and their result, [`Owned`].

use std::time::{Duration, Instant};

use super::holder::Limit;
use crate::error::StoreError;
use crate::internal::clock::now;
use crate::key::Key;
use crate::token::Token;

/// A lease to renew.
///
/// ```
/// # use std::time::{Duration, Instant};
/// # use lock_runtime::Token;
/// use lock_runtime::store::{Owned, Renewal};
///
/// fn renew(holder: Token, end: &mut Instant, lease: &Renewal) -> Owned {
///     let now = Instant::now();
///     if holder != lease.token || *end <= now {
///         return Owned::No;
///     }
///     *end = now + lease.ttl;
///     Owned::Yes
/// }
///
/// let lease = Renewal::new("order:7".into(), Token::random()?, Duration::from_secs(30));
/// let mut expired = Instant::now();
/// assert_eq!(renew(lease.token, &mut expired, &lease), Owned::No);
/// # Ok::<_, lock_runtime::store::StoreError>(())
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Renewal {
    /// The lock.
    pub key: Key,
    /// Its holder.
    pub token: Token,
    /// The lease's new time to live, from now on.
    pub ttl: Duration,
    /// How long the manager waits for the reply before it sends another renewal in parallel. A connection that is
    /// silent for longer is suspect, and the store should use another one for the next renewal.
    pub patience: Duration,
    /// The limit that the holder has claimed.
    pub limit: Limit,
}

impl Renewal {
    /// Creates the renewal of a plain lock, for the tests of a store. Its `patience` is a twelfth of the ttl, which
    /// is about what a manager allows.
    #[must_use]
    pub fn new(key: Key, token: Token, ttl: Duration) -> Self {
        Self { key, token, ttl, patience: ttl / 12, limit: Limit::ONE }
    }
}

/// How renewals are sent together. To change it, set the fields of [`Batching::default`].
///
/// ```
/// use lock_runtime::store::Batching;
///
/// // The body of `Store::batching`, for a server that accepts 25 writes in one request.
/// fn batching() -> Batching {
///     let mut batching = Batching::default();
///     batching.size = 25;
///     batching
/// }
/// ```
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Batching {
    /// The most leases in one call of [`renew`](super::Store::renew). It has to be at least 1.
    pub size: usize,
    /// When a renewal is due, other leases that are due within `ttl / early` are renewed with it: 100 means within a
    /// hundredth of the ttl. A smaller number means fewer requests. It has to be at least 1.
    pub early: u32,
}

impl Default for Batching {
    fn default() -> Self {
        Self { size: 256, early: 400 }
    }
}

/// The result of one renewal.
///
/// ```
/// use lock_runtime::store::{Owned, Renewed, StoreError};
///
/// fn renewed(changed_rows: std::io::Result<u64>) -> Renewed {
///     changed_rows.map(|rows| Owned::from(rows == 1)).map_err(|error| StoreError::Unknown(error.into()))
/// }
///
/// assert_eq!(renewed(Ok(0)).unwrap(), Owned::No);
/// ```
pub type Renewed = Result<Owned, StoreError>;

/// Receives the index of a lease in its batch, and the result of its renewal.
///
/// ```
/// use lock_runtime::store::{Renewal, Report};
///
/// # async fn extend(_: &Renewal) -> lock_runtime::store::Renewed { Ok(true.into()) }
/// async fn renew(leases: &[Renewal], report: &Report<'_>) {
///     for (index, lease) in leases.iter().enumerate() {
///         report(index, extend(lease).await); // at once, and not after the whole batch
///     }
/// }
/// ```
pub type Report<'a> = dyn Fn(usize, Renewed) + Send + Sync + 'a;

/// A lock to release.
///
/// ```
/// # use std::time::{Duration, Instant};
/// # use lock_runtime::Token;
/// use lock_runtime::store::{Release, Standing};
///
/// let mut release = Release::new("report".into(), Token::random()?, Standing::Uncontended);
/// assert_eq!(release.keep(), None); // the store deletes the key
///
/// release.keep_until = Some(Instant::now() + Duration::from_secs(600)); // as with `min_hold`
/// assert!(release.keep().is_some()); // the store sets the expiry of the key to this
/// # Ok::<_, lock_runtime::store::StoreError>(())
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Release {
    /// The lock.
    pub key: Key,
    /// Its holder.
    pub token: Token,
    /// Until when the key stays taken, for `min_hold`. It is an instant, so that a repeated release does not extend it.
    pub keep_until: Option<Instant>,
    /// What the manager knows about the token.
    pub standing: Standing,
    /// The limit that the holder has claimed; one if the token stands for a whole group.
    pub limit: Limit,
}

impl Release {
    /// Creates a release that frees a plain lock at once.
    #[must_use]
    pub fn new(key: Key, token: Token, standing: Standing) -> Self {
        Self { key, token, keep_until: None, standing, limit: Limit::ONE }
    }

    /// Returns for how long from now the key stays taken, or `None` if it is to be freed at once.
    #[must_use]
    pub fn keep(&self) -> Option<Duration> {
        let keep = self.keep_until?.saturating_duration_since(now());
        (!keep.is_zero()).then_some(keep)
    }
}

/// What the manager knows about a token that it releases. A simple store can ignore it.
///
/// It lets a store choose a cheaper request, such as one that does not expect a queue. The knowledge may be out of
/// date: a waiter may have arrived since the last reply. So the cheaper request has to be correct in that case too.
///
/// ```
/// # use lock_runtime::Token;
/// use lock_runtime::store::{Release, Standing};
///
/// // If waiters also poll, a notification only saves them time, and can be left out when none is known.
/// fn notifies_waiters(release: &Release) -> bool {
///     release.standing != Standing::Uncontended
/// }
///
/// assert!(notifies_waiters(&Release::new("order:7".into(), Token::random()?, Standing::Contended)));
/// # Ok::<_, lock_runtime::store::StoreError>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Standing {
    /// The token was granted the lock, and no other client was seen waiting.
    Uncontended,
    /// The token was granted the lock, and other clients wait.
    Contended,
    /// Its claim was dropped or has failed: the token may hold the lock, wait for it, or neither.
    Abandoned,
    /// The lock is released by force, usually by another process than its holder. This also ends the time for which
    /// `min_hold` keeps a released lock.
    Revoked,
}

/// Whether a token still held its lock when a renewal or a release arrived.
///
/// ```
/// use lock_runtime::store::Owned;
///
/// let changed_rows = 0; // of `UPDATE locks SET … WHERE key = $1 AND token = $2 AND expires > now()`
/// assert_eq!(Owned::from(changed_rows == 1), Owned::No);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owned {
    /// The key held the token.
    Yes,
    /// The key held the token, and other clients wait for the lock. Only a renewal reports this. It is optional, and
    /// makes the later release [`Standing::Contended`].
    Contended,
    /// The key was gone, or held something else.
    No,
}

impl From<bool> for Owned {
    fn from(is_owned: bool) -> Self {
        if is_owned { Self::Yes } else { Self::No }
    }
}
