//! [`Holder`]: what a store knows about the holder of a lock, and [`Limit`]: how many holders a lock admits.

use std::time::Duration;

use crate::fence::Fence;

/// The holder of a lock.
///
/// ```
/// # use std::time::Duration;
/// # use lock_runtime::{LockError, LockManager};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// let _guard = locks.lock("import").ttl(Duration::from_secs(30)).await?;
/// let holder = locks.holder("import").await?.expect("it is held");
/// // If the holder has crashed, the lock is free after this time.
/// assert!(holder.expires_in.is_some_and(|left| left <= Duration::from_secs(30)));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// Its [token](crate::Token), or what another program wrote into the key.
    pub token: Box<str>,
    /// How long until the lock expires if it is not renewed; `None` if it never does, or is [kept](Self::kept_by).
    pub expires_in: Option<Duration>,
    /// The fence of its grant, if the store keeps it: PostgreSQL, etcd and ZooKeeper do.
    pub fence: Option<Fence>,
    /// What keeps the lock although its lease is over, such as an open transaction in PostgreSQL. Its end is
    /// then unknown.
    pub kept_by: Option<Box<str>>,
    /// How many holders it allows at a time. This is known for the [members](super::Store::members) of a group, and is
    /// one otherwise.
    pub limit: Limit,
}

impl Holder {
    /// Creates a holder with this token, whose lease ends in `expires_in`.
    pub fn new(token: impl Into<Box<str>>, expires_in: Option<Duration>) -> Self {
        Self { token: token.into(), expires_in, fence: None, kept_by: None, limit: Limit::ONE }
    }

    /// Adds the fence of the holder's grant.
    #[must_use]
    pub fn with_fence(self, fence: Option<Fence>) -> Self {
        Self { fence, ..self }
    }

    /// Adds the limit that a member of a group has claimed.
    #[must_use]
    pub fn with_limit(self, limit: Limit) -> Self {
        Self { limit, ..self }
    }

    /// Says what keeps the lock beyond its lease, in a phrase such as "an open transaction".
    #[must_use]
    pub fn with_keeper(self, keeper: impl Into<Box<str>>) -> Self {
        Self { expires_in: None, kept_by: Some(keeper.into()), ..self }
    }
}

/// How many holders a claim allows at a time, itself included: one for a plain lock, `n` for `permits = n`, and any
/// number for `shared`. A stricter limit compares as smaller.
///
/// ```
/// use lock_runtime::store::Limit;
///
/// let (two, five) = (Limit::of(2).unwrap(), Limit::of(5).unwrap());
/// assert!(five.admits(2, five));
/// assert!(!five.admits(2, two)); // one of the two holders allows no third
/// assert!(!Limit::ONE.admits(1, Limit::SHARED)); // a writer waits for a reader
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Limit(u32);

impl Limit {
    /// The limit of a plain lock.
    pub const ONE: Self = Self(1);
    /// The limit of a shared hold: none.
    pub const SHARED: Self = Self(u32::MAX);
    /// The greatest number of permits.
    pub const MAX_PERMITS: u32 = 1_000_000;

    /// Returns the limit of a claim with this many permits; `None` for zero, or more than
    /// [`MAX_PERMITS`](Self::MAX_PERMITS).
    #[must_use]
    pub fn of(permits: u32) -> Option<Self> {
        (1..=Self::MAX_PERMITS).contains(&permits).then_some(Self(permits))
    }

    /// Returns the number of permits; `None` for a shared hold.
    #[must_use]
    pub fn permits(self) -> Option<u32> {
        (self != Self::SHARED).then_some(self.0)
    }

    /// Whether the first waiter, which has this limit, may join `holders` holders whose smallest limit is `smallest`.
    ///
    /// Limits belong to claims, not to the lock, so they can differ: during a deployment, old instances may say
    /// `permits = 2` and new ones `permits = 5`. The smallest applies, so that no holder has more company than it
    /// allows. The same rule makes a plain lock exclude `shared` holders.
    #[must_use]
    pub fn admits(self, holders: usize, smallest: Self) -> bool {
        self.min(smallest).permits().is_none_or(|permits| holders < permits as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_up_to_the_smallest_limit() {
        let [three, five] = [3, 5].map(|permits| Limit::of(permits).unwrap());
        assert!(five.admits(2, three) && three.admits(2, five));
        assert!(!five.admits(3, three) && !three.admits(3, five));
        assert!(Limit::SHARED.admits(usize::MAX, Limit::SHARED));
        assert!(!Limit::SHARED.admits(1, Limit::ONE) && !Limit::ONE.admits(1, Limit::SHARED));
    }
}
