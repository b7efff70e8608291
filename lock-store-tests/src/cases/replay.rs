//! `replay`, and the values of records.

use futures_util::future::join_all;
use lock_runtime::{LockManager, LockRequest};

use crate::fixture::Fixture;
use crate::steps::{DAY, SOON, eventually, pair};

/// The most bytes of JSON in a value.
const LIMIT: usize = 256 * 1024;

fn request(locks: &LockManager, key: &str) -> LockRequest {
    locks.lock(key).once(DAY).wait(SOON * 6).replay()
}

async fn finish(locks: &LockManager, key: &str, result: &str) {
    let guard = request(locks, key).await.unwrap();
    guard.mark_done_with(result);
    guard.release().await.unwrap();
}

/// Makes a duplicate call, and returns the result that it gets.
async fn replayed(locks: &LockManager, key: &str) -> Option<String> {
    let error = request(locks, key).await.expect_err("the work runs again");
    assert!(error.is_done(), "{error}");
    error.replayed()
}

/// The duplicates of two managers wait while the first call works, and leave the lock free.
pub async fn replays_one_result_to_many_waiters(store: &dyn Fixture) {
    let (key, (locks, others)) = ("replayed", pair(store).await);
    let first = request(&locks, key).await.unwrap();
    let duplicates = join_all([&locks, &others].repeat(10).into_iter().map(|it| replayed(it, key)));
    let work = async {
        let are_waiting = async || locks.stats().waiting + others.stats().waiting == 20;
        eventually("all duplicates have begun", SOON, are_waiting).await;
        first.mark_done_with("receipt");
        first.release().await.unwrap();
    };
    let (results, ()) = tokio::join!(duplicates, work);
    assert_eq!(results, vec![Some("receipt".to_owned()); 20]);
    // The wait is shorter than the ttl, so this fails if a duplicate has left its place in the queue behind.
    locks.lock(key).wait(SOON).await.unwrap().release().await.unwrap();
}

/// A larger value is left out, but its work still counts as done.
pub async fn replays_any_value_up_to_the_limit(store: &dyn Fixture) {
    let (locks, others) = pair(store).await;
    let largest = "x".repeat(LIMIT - 2);
    for (key, result) in
        [("value:a/b 中", "a\0b'\"\\ 中"), ("value:empty", ""), ("value:big", &largest)]
    {
        finish(&locks, key, result).await;
        assert!(replayed(&others, key).await.as_deref() == Some(result), "{key}");
        assert!(others.record(key).await.unwrap().is_some());
    }
    finish(&locks, "value:huge", &"x".repeat(LIMIT)).await;
    assert_eq!(replayed(&others, "value:huge").await, None);
    assert_eq!(others.list("value:").await.unwrap(), []);
}

/// The record is forgotten, and later replaced by one without a value.
pub async fn never_replays_the_value_of_an_earlier_record(store: &dyn Fixture) {
    let (key, (locks, others)) = ("rewritten", pair(store).await);
    finish(&locks, key, "first").await;
    assert!(others.forget(key).await.unwrap());
    assert_eq!(others.record_value(key).await.unwrap(), None);

    // This holder loses its lock, and records its work after the next holder has.
    let late = locks.lock(key).once(DAY).await.unwrap();
    let token = others.holder(key).await.unwrap().unwrap().token;
    assert!(others.force_release(key, &token).await.unwrap());
    finish(&others, key, "second").await;
    assert_eq!(others.record_value(key).await.unwrap().unwrap().as_bytes(), br#""second""#);
    late.mark_done();
    late.release().await.unwrap_err();
    assert_eq!(replayed(&others, key).await, None);
}

/// The manager writes the record in the background.
pub async fn records_the_value_of_a_dropped_guard(store: &dyn Fixture) {
    let (locks, others) = pair(store).await;
    request(&locks, "left").await.unwrap().mark_done_with("receipt");
    assert_eq!(replayed(&others, "left").await.as_deref(), Some("receipt"));
}
