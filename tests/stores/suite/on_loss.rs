//! A body with `on_loss = "finish"` outlasts the loss of its lock.

use lock_runtime::{LockError, LockGuard, LockManager, redis_lock};

use crate::{SOON, Store};

/// The body sees the loss, its caller gets its result, and the next holder keeps the lock.
pub async fn finishes_a_body_after_its_loss(store: &dyn Store) {
    let (locks, rival) = (store.connect().await, store.connect().await);

    let next_holder = lose_to(&locks, &rival).await.unwrap();

    assert_eq!(locks.stats().lost, 1);
    locks.shutdown_within(SOON).await; // sends whatever the call has left to the background
    next_holder.release().await.unwrap();
}

#[redis_lock(key = "finish", ttl = "5s", wait = SOON, on_loss = "finish", lease = lease, manager = locks)]
async fn lose_to(locks: &LockManager, rival: &LockManager) -> Result<LockGuard, LockError> {
    assert!(rival.force_release("finish", &lease.token().unwrap().to_string()).await?);
    lease.lost().await;
    assert!(lease.is_lost());
    rival.lock("finish").wait(SOON).await
}
