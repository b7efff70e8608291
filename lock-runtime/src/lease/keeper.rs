//! [`Keeper`]: keeps a lock for the bodies with `on_cancel = "finish"` that have begun under it.
//!
//! Such a body runs in a task of its own, so it can outlive the call around it. It shares a keeper with the other bodies
//! under the same lease. A guard that ends while its lease has a keeper moves into that keeper, and is still renewed.
//! The last body drops the keeper, and with it the guard, which writes its record and releases its lock as any dropped
//! guard does.

use std::fmt::Debug;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use contract::internal::lock;
use tokio::sync::oneshot;

/// Owns what has to last until the bodies under a lease have ended: its guard, and the senders of
/// [`KeeperSlot::bodies_ended`].
#[derive(Debug, Default)]
pub(crate) struct Keeper(Mutex<Vec<Box<dyn Debug + Send>>>);

impl Keeper {
    pub(crate) fn keep(&self, value: impl Debug + Send + 'static) {
        lock(&self.0).push(Box::new(value));
    }
}

/// How a lease finds its keeper. Most leases never have one, and the `OnceLock` spares their release the mutex.
#[derive(Debug, Default)]
pub(crate) struct KeeperSlot(OnceLock<Mutex<Weak<Keeper>>>);

impl KeeperSlot {
    /// Returns the keeper for a body that begins.
    pub(crate) fn share(&self) -> Arc<Keeper> {
        let mut slot = lock(self.0.get_or_init(Mutex::default));
        let keeper = slot.upgrade().unwrap_or_default();
        *slot = Arc::downgrade(&keeper);
        keeper
    }

    /// Returns the keeper if a body still runs.
    #[inline]
    pub(crate) fn get(&self) -> Option<Arc<Keeper>> {
        lock(self.0.get()?).upgrade()
    }

    /// Waits until no body runs.
    pub(crate) async fn bodies_ended(&self) {
        let Some(keeper) = self.get() else { return };
        // The last body drops the keeper, and with it this sender, which ends the wait.
        let (kept, dropped) = oneshot::channel::<()>();
        keeper.keep(kept);
        drop(keeper);
        let _ = dropped.await;
    }
}
