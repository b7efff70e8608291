//! `min_hold`: the lock stays taken for a while after its release, and then goes to the first
//! waiter.

use std::pin::pin;

use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;
use tokio::time::Instant;

use crate::support::{
    SHORTLY, count_keys, is_acquire, ms, poll_once, queued_words, setup, wait_for_waiters,
};

#[tokio::test(start_paused = true)]
async fn keeps_the_key_for_min_hold() {
    let locks = LockManager::in_memory();
    let began = Instant::now();
    let guard = locks.lock("k").min_hold(ms(300)).await.unwrap();
    guard.release().await.unwrap();
    assert!(locks.lock("k").await.unwrap_err().is_busy());
    let guard = locks.lock("k").wait(SHORTLY).await.unwrap();
    assert!(began.elapsed() >= ms(300) && began.elapsed() < ms(1_000), "{:?}", began.elapsed());
    guard.release().await.unwrap();
}

/// Without the message of the release, the waiter would poll after a second at the earliest. A busy machine can delay a
/// round but not hasten it, so the quickest round decides.
#[tokio::test]
async fn wakes_a_waiter_at_the_end_of_min_hold() {
    let (server, locks, mut redis) = setup().await;
    let mut rounds = Vec::new();
    // A key for each round, because the holder would take a contended key with the script that is counted below.
    for key in ["a", "b", "c", "d", "e", "f"] {
        let (log, began) = (server.log(), Instant::now());
        let guard = locks.lock(key).min_hold(ms(400)).await.unwrap();
        let waiting = tokio::spawn(locks.lock(key).wait(SHORTLY).into_future());
        wait_for_waiters(&mut redis, key, 1).await;
        guard.release().await.unwrap();
        let guard = waiting.await.unwrap().unwrap();
        let waited = began.elapsed();
        guard.release().await.unwrap();
        log.settle().await;
        rounds.push((waited, log.count(|entry| is_acquire(entry, key))));
    }

    let &(waited, requests) = rounds.iter().min().unwrap();
    assert!((ms(400)..ms(950)).contains(&waited), "{rounds:?}");
    // By the waiter: on arrival, and when the key is due to expire.
    assert_eq!(requests, 2, "{rounds:?}");
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test(start_paused = true)]
async fn wakes_a_waiter_in_memory_after_min_hold() {
    let locks = LockManager::in_memory();
    let guard = locks.lock("k").ttl(SHORTLY * 4).min_hold(ms(300)).await.unwrap();
    let waiter = tokio::spawn(locks.lock("k").wait(SHORTLY).into_future());
    tokio::task::yield_now().await;
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

/// The first two in the queue are not polled, and do not notice that the lock is free earlier.
#[tokio::test(start_paused = true)]
async fn serves_the_first_waiter_in_memory_that_is_polled() {
    for min_hold in [ms(0), ms(300)] {
        let locks = LockManager::in_memory();
        let guard = locks.lock("k").ttl(SHORTLY * 4).min_hold(min_hold).await.unwrap();
        let request = || locks.lock("k").ttl(ms(300)).wait(SHORTLY).into_future();
        let (mut first, mut second) = (pin!(request()), pin!(request()));
        poll_once(first.as_mut()).await;
        poll_once(second.as_mut()).await;
        let third = tokio::spawn(request());
        tokio::task::yield_now().await;
        guard.release().await.unwrap();
        third.await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn hands_over_a_kept_lock_that_is_released_by_force() {
    let (_server, locks, mut redis) = setup().await;
    locks.lock("k").min_hold(SHORTLY * 4).await.unwrap().release().await.unwrap();
    let waiter = tokio::spawn(locks.lock("k").wait(SHORTLY).into_future());
    wait_for_waiters(&mut redis, "k", 1).await;
    let first = queued_words(&mut redis, "k").await.pop();

    let holder = locks.holder("k").await.unwrap().unwrap();
    assert!(locks.force_release("k", &holder.token).await.unwrap());

    assert_eq!(redis.get("k").await.unwrap(), first);
    waiter.await.unwrap().unwrap().release().await.unwrap();
}
