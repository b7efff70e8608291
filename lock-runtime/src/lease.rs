//! [`Lease`]: the view of a held lock that can be cloned and shared.

mod backlog;
pub(crate) mod clock;
pub(crate) mod reentry;
pub(crate) mod release;
mod schedule;
pub(crate) mod shared;
pub(crate) mod state;
pub(crate) mod terms;
pub(crate) mod watchdog;

use std::fmt;
use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use self::shared::SharedLease;
use crate::error::LossCause;
use crate::fence::Fence;
use crate::key::Key;
use crate::token::Token;

/// A view of a lease: cheap to clone, and without control over the lock.
///
/// In a locked function, `lease = name` binds it.
#[derive(Clone)]
pub struct Lease {
    key: Key,
    granted: Arc<OnceLock<Arc<SharedLease>>>,
}

impl Lease {
    /// A view of a lease that has not begun.
    pub(crate) fn of(key: Key) -> Self {
        Self { key, granted: Arc::default() }
    }

    /// Attaches the view to a lease that was granted.
    pub(crate) fn begin(&self, lease: &Arc<SharedLease>) {
        let _ = self.granted.set(Arc::clone(lease));
    }

    /// The key of the lock.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// The token of the holder; `None` for a lease that has not begun.
    #[must_use]
    pub fn token(&self) -> Option<Token> {
        self.granted.get().map(|lease| lease.token)
    }

    /// The number of this grant, for the data that the lock protects; see [`fence`](crate::fence).
    ///
    /// A locked function with `lease = name` always has one. For a lease that was requested without
    /// [`fenced`](crate::LockRequest::fenced), this logs an error and returns zero, which protects nothing;
    /// [`try_fence`](Self::try_fence) returns `None` instead.
    #[must_use]
    pub fn fence(&self) -> Fence {
        self.try_fence().unwrap_or_else(|| {
            tracing::error!(
                key = %self.key.logged(),
                "this lease has no fence, and 0 protects nothing; request the lock with `.fenced()`"
            );
            Fence::new(0)
        })
    }

    /// The number of this grant; `None` unless it was requested with [`fenced`](crate::LockRequest::fenced).
    #[must_use]
    pub fn try_fence(&self) -> Option<Fence> {
        self.granted.get()?.fence
    }

    /// How long the lease lasts from now if no further renewal is confirmed; zero when it is lost
    /// or released.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.granted.get().map_or(Duration::ZERO, |lease| lease.remaining())
    }

    /// Whether the lock is not held: not granted yet, lost, or released by its holder. Checks the clock as
    /// well, so it is true from the deadline on.
    ///
    /// Call this before a step that cannot be stopped midway, also in work that was moved to
    /// another task or thread. The result may be outdated by the time it is used; only a check
    /// where the protected data is kept can close that gap.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.granted.get().is_none_or(|lease| lease.end_cause().is_some())
    }

    /// Waits until the lock is no longer held. Never completes if the lock was not granted.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn lost(&self) -> LossCause {
        match self.granted.get() {
            Some(lease) => lease.ended().await,
            None => pending().await,
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("key", &self.key)
            .field("remaining", &self.remaining())
            .finish_non_exhaustive()
    }
}
