//! `min_hold`: the lock stays taken for a while after its release, and then goes to the first
//! waiter.

use std::pin::pin;

use harness::Entry;
use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;
use tokio::time::Instant;

use crate::support::{
    SOON, count_keys, is_acquire, ms, poll_once, queued_words, setup, wait_for_waiters,
};

#[tokio::test(start_paused = true)]
async fn keeps_the_key_for_min_hold() {
    let locks = LockManager::in_memory();
    let began = Instant::now();
    let guard = locks.lock("k").min_hold(ms(300)).await.unwrap();
    guard.release().await.unwrap();
    assert!(locks.lock("k").await.unwrap_err().is_busy());
    let guard = locks.lock("k").wait(SOON).await.unwrap();
    assert!(began.elapsed() >= ms(300) && began.elapsed() < ms(1_000), "{:?}", began.elapsed());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn wakes_a_waiter_at_the_end_of_min_hold() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let began = Instant::now();
    let guard = locks.lock("k").min_hold(ms(2_000)).await.unwrap();
    let waiting = tokio::spawn(locks.lock("k").wait(SOON).into_future());
    wait_for_waiters(&mut redis, "k", 1).await;
    guard.release().await.unwrap();
    let guard = waiting.await.unwrap().unwrap();
    let waited = began.elapsed();
    assert!(waited >= ms(2_000), "{waited:?}");
    guard.release().await.unwrap();

    log.settle().await;
    let is_notice = |entry: &Entry| entry.is("PUBLISH") && entry.args[2].contains(" free ");
    assert_eq!(log.count(is_notice), 1, "the release tells the waiter when to poll");
    // By the waiter: on arrival, once a second, and when the key is due to expire.
    let requests = log.count(|entry| is_acquire(entry, "k"));
    assert!((2..=2 + waited.as_secs()).contains(&(requests as u64)), "{requests} in {waited:?}");
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test(start_paused = true)]
async fn wakes_a_waiter_in_memory_after_min_hold() {
    let locks = LockManager::in_memory();
    let guard = locks.lock("k").ttl(SOON * 4).min_hold(ms(300)).await.unwrap();
    let waiter = tokio::spawn(locks.lock("k").wait(SOON).into_future());
    tokio::task::yield_now().await;
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

/// The first two in the queue are not polled, and do not notice that the lock is free earlier.
#[tokio::test(start_paused = true)]
async fn serves_the_first_waiter_in_memory_that_is_polled() {
    for min_hold in [ms(0), ms(300)] {
        let locks = LockManager::in_memory();
        let guard = locks.lock("k").ttl(SOON * 4).min_hold(min_hold).await.unwrap();
        let request = || locks.lock("k").ttl(ms(300)).wait(SOON).into_future();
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
    locks.lock("k").min_hold(SOON * 4).await.unwrap().release().await.unwrap();
    let waiter = tokio::spawn(locks.lock("k").wait(SOON).into_future());
    wait_for_waiters(&mut redis, "k", 1).await;
    let first = queued_words(&mut redis, "k").await.pop();

    let holder = locks.holder("k").await.unwrap().unwrap();
    assert!(locks.force_release("k", &holder.token).await.unwrap());

    assert_eq!(redis.get("k").await.unwrap(), first);
    waiter.await.unwrap().unwrap().release().await.unwrap();
}
