//! The queue keeps its order behind dead waiters, and when an operator frees the lock.

use redis::AsyncTypedCommands as _;

use crate::support::{SOON, queued_words, setup, wait_for_waiters};

#[tokio::test]
async fn hands_over_a_kept_lock_that_is_released_by_force() {
    let (_server, locks, mut redis) = setup().await;
    locks.lock("k").min_hold(SOON * 4).await.unwrap().release().await.unwrap();
    let waiter = tokio::spawn(locks.lock("k").wait(SOON).into_future());
    wait_for_waiters(&mut redis, "k", 1).await;
    let first = queued_words(&mut redis, "k").await.pop();

    let holder = locks.holder("k").await.unwrap().unwrap();
    assert!(locks.force_release("k", &holder.token).await.unwrap());

    assert_eq!(redis.get("k").await.unwrap(), first);
    waiter.await.unwrap().unwrap().release().await.unwrap();
}
