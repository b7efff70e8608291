//! A body with `on_loss = "finish"` outlasts the loss of its lock.

use harness::eventually;
use lock_runtime::{LockError, LockGuard, LockManager, redis_lock};

use crate::{SOON, Store};

/// The body sees the loss, its caller gets its result, and the next holder keeps the lock.
pub async fn finishes_a_body_after_its_loss(store: &dyn Store) {
    let (locks, rival) = (store.connect().await, store.connect().await);

    let next_holder = lose_to(&locks, &rival).await.unwrap();

    // The watchdog wakes the holder before it counts the loss, so that a slow recorder cannot delay a stop.
    eventually("the loss is counted", SOON, async || locks.stats().lost > 0).await;
    locks.shutdown_within(SOON).await; // sends whatever the call has left to the background
    assert_eq!(locks.stats().lost, 1);
    next_holder.release().await.unwrap();
}

#[redis_lock(key = "finish", ttl = "5s", wait = SOON, on_loss = "finish", lease = lease, manager = locks, on_cancel = "stop")]
async fn lose_to(locks: &LockManager, rival: &LockManager) -> Result<LockGuard, LockError> {
    assert!(rival.force_release("finish", &lease.token().unwrap().to_string()).await?);
    lease.lost().await;
    assert!(lease.is_lost());
    rival.lock("finish").wait(SOON).await
}
