//! Lists the locks of a call chain. A call that requests one of them would wait for itself, and a body that moves to a
//! task of its own has to keep them.
//!
//! A nested call runs inside the `poll` of the outer body, on the same thread. So it is enough to list the held locks in
//! a thread-local for the duration of each poll. A task-local would be wrong: two calls that are joined in one task are
//! independent, and one of them may wait for the other.
//!
//! `try_with` is used throughout, because a future may be polled or dropped while its thread's locals are destroyed.

use std::cell::RefCell;
use std::sync::Arc;

use contract::Key;
use contract::internal::OnDrop;

use super::granted::GrantedLease;

thread_local! {
    /// The locks whose bodies are being polled on this thread.
    static HELD: RefCell<Vec<HeldLock>> = const { RefCell::new(Vec::new()) };
}

/// A lock of a call chain.
#[derive(Debug, Clone)]
pub(crate) struct HeldLock {
    /// The id of its manager.
    pub(crate) manager: usize,
    pub(crate) lease: Arc<GrantedLease>,
    /// Whether the code that is being polled goes on if this lock is lost, because it runs in a body with both
    /// `on_cancel = "finish"` and `on_loss = "finish"`.
    pub(crate) ignores_loss: bool,
}

/// Runs `poll`, which polls a body that holds `locks`.
pub(crate) fn while_holding<T>(
    locks: impl IntoIterator<Item = HeldLock>,
    poll: impl FnOnce() -> T,
) -> T {
    let _leave = HELD.try_with(|held| {
        let mut held = held.borrow_mut();
        let outer = held.len();
        held.extend(locks);
        // Removes these entries again, even if the poll panics.
        OnDrop(move || _ = HELD.try_with(|held| held.borrow_mut().truncate(outer)))
    });
    poll()
}

/// Whether a body that is being polled on this thread holds `key` with the manager `manager`.
pub(crate) fn holds(manager: usize, key: &Key) -> bool {
    let is_wanted = |held: &HeldLock| held.manager == manager && held.lease.key == *key;
    HELD.try_with(|held| held.borrow().iter().any(is_wanted)).unwrap_or(false)
}

/// Whether a body that is being polled on this thread holds any lock of the manager `manager`.
pub(crate) fn holds_any(manager: usize) -> bool {
    HELD.try_with(|held| held.borrow().iter().any(|held| held.manager == manager)).unwrap_or(false)
}

/// Returns the locks of all bodies that are being polled on this thread, whatever their managers.
pub(crate) fn all() -> Vec<HeldLock> {
    HELD.try_with(|held| held.borrow().clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::panic::AssertUnwindSafe;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::LockManager;

    #[tokio::test]
    async fn entry_ends_with_the_poll_even_on_panic() {
        let locks = LockManager::in_memory();
        let (guard, id) = (locks.lock("k").await.unwrap(), locks.id());
        let check = async {
            assert!(holds(id, guard.key()));
            assert!(!holds(id + 1, guard.key()) && !holds(id, &"other".into()));
        };
        guard.run(check).await.unwrap();
        assert!(
            AssertUnwindSafe(guard.run(async { panic!("boom") })).catch_unwind().await.is_err()
        );
        assert!(!holds(id, guard.key()));
    }
}
