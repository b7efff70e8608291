//! Mutexes and clean-ups that survive a panic, and a wait that misses no change.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// Locks a mutex even if another thread panicked while it held it, because other leases still have to be
/// renewed. Such a panic may lose the change that was being made.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits until `check` returns a value. Whatever may change its result has to call `notify_waiters` on `changed`.
pub async fn wait_for<T>(changed: &Notify, check: impl Fn() -> Option<T>) -> T {
    loop {
        // Created before the check, or a change between the check and the wait would be missed.
        let notified = changed.notified();
        if let Some(found) = check() {
            return found;
        }
        notified.await;
    }
}

/// Calls a closure when it is dropped. That includes a panic, and a future that is dropped at an await.
#[must_use = "the closure is called when this is dropped"]
#[derive(Debug)]
pub struct OnDrop<F: FnMut()>(pub F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}
