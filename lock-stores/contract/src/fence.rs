//! [`Fence`]: a number that grows with each grant of a lock.

use std::fmt;

/// The number of a grant, greater than those of all earlier grants of the same lock.
///
/// A data store that remembers the greatest fence of its writers, and refuses smaller ones, is safe
/// from a holder that does not know that its lease is over, such as a suspended process.
///
/// ```
/// # use lock_runtime::{Fence, LockError, LockManager};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// let first = locks.lock("order:7").fenced().await?;
/// let late = first.fence().unwrap();
/// first.release().await?;
///
/// // The next holder writes, and the data remembers its fence.
/// let greatest = locks.lock("order:7").fenced().await?.fence().unwrap();
/// let accepts = |fence: Fence| fence >= greatest;
/// assert!(accepts(greatest) && !accepts(late));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fence(u64);

impl Fence {
    /// Creates a fence for a [`Store`](crate::store::Store). A number above `i64::MAX`, the
    /// greatest that databases can compare, is reduced to it.
    ///
    /// ```
    /// # use lock_runtime::Fence;
    /// assert_eq!(Fence::new(42).get(), 42);
    /// assert_eq!(i64::from(Fence::new(u64::MAX)), i64::MAX);
    /// ```
    #[must_use]
    pub fn new(number: u64) -> Self {
        Self(number.min(i64::MAX as u64))
    }

    /// The number.
    ///
    /// ```
    /// # use lock_runtime::Fence;
    /// # let fence = Fence::new(42);
    /// let header = format!("X-Fence: {}", fence.get());
    /// assert_eq!(header, "X-Fence: 42");
    /// ```
    #[must_use]
    pub fn get(self) -> u64 {
        self.0
    }
}

impl From<Fence> for u64 {
    fn from(fence: Fence) -> Self {
        fence.0
    }
}

/// For databases, which have no unsigned numbers.
impl From<Fence> for i64 {
    fn from(fence: Fence) -> Self {
        fence.0.try_into().unwrap_or(Self::MAX)
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
