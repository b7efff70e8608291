//! The times of a shutdown, on a paused clock.

use std::future::pending;
use std::pin::pin;

use futures_util::FutureExt as _;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::*;
use crate::error::LossCause;
use crate::testing::TestStore;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Takes the lock `k`, and runs `work` under it in a task.
async fn hold(
    locks: &LockManager,
    work: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<Result<(), LockError>> {
    let guard = locks.lock("k").await.unwrap();
    tokio::spawn(async move { guard.run(work).await })
}

/// Awaits `work`, and asserts how long it takes. Each timer may add a millisecond.
async fn assert_takes(expected: Duration, work: impl Future) {
    let began = Instant::now();
    timeout(SECOND * 100_000, work).await.expect("the work ends");
    let taken = began.elapsed();
    assert!((expected..expected + MS * 10).contains(&taken), "{taken:?} instead of {expected:?}");
}

async fn assert_stopped(body: JoinHandle<Result<(), LockError>>) {
    let error = body.await.unwrap().unwrap_err();
    assert!(matches!(error, LockError::Lost { cause: LossCause::ShutDown, .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn stops_an_endless_body_shortly_before_the_limit() {
    for (limit, stopped) in [(30_000, 29_000), (9_000, 8_100), (1_000, 750), (200, 0)] {
        let store = TestStore::new();
        let locks = store.manager();
        let body = hold(&locks, pending()).await;
        assert_takes(MS * stopped, locks.shutdown_within(MS * limit)).await;
        store.assert_free("k");
        assert_stopped(body).await;
    }
}

#[tokio::test(start_paused = true)]
async fn returns_when_the_last_body_has_finished() {
    for (limit, work) in [(SECOND * 30, SECOND * 28), (Duration::MAX, SECOND * 3_600)] {
        let store = TestStore::new();
        let locks = store.manager();
        let body = hold(&locks, sleep(work)).await;
        assert_takes(work, locks.shutdown_within(limit)).await;
        store.assert_free("k");
        body.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn stops_bodies_at_once_with_a_limit_of_zero() {
    let store = TestStore::new();
    let locks = store.manager();
    let body = hold(&locks, pending()).await;
    assert_takes(Duration::ZERO, locks.shutdown_within(Duration::ZERO)).await;
    assert_stopped(body).await;
    drop(store.peer().manager().lock("k").wait(SECOND).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn shares_the_limit_between_handlers_and_holders() {
    let store = TestStore::new();
    let locks = store.manager();
    let handler = tokio::spawn(locks.activity().add_handler({
        let locks = locks.clone();
        async move {
            sleep(SECOND * 20).await;
            locks.lock("k").await?.run(pending()).await
        }
    }));
    assert_takes(SECOND * 29, locks.shutdown_within(SECOND * 30)).await;
    store.assert_free("k");
    assert_stopped(handler).await;
}

#[tokio::test(start_paused = true)]
async fn signals_stopping_while_handlers_still_run() {
    let locks = LockManager::in_memory();
    tokio::spawn(locks.activity().add_handler(sleep(SECOND * 5)));
    let body = hold(&locks, locks.stopping()).await;
    sleep(SECOND).await;
    assert!(!body.is_finished());

    assert!(locks.shutdown_within(SECOND * 30).now_or_never().is_none());

    assert_takes(Duration::ZERO, async { body.await.unwrap().unwrap() }).await;
    assert!(locks.stopping().now_or_never().is_some());
    assert!(matches!(locks.check().await, Err(LockError::NotConfigured { .. })));
}

#[tokio::test(start_paused = true)]
async fn signals_stopping_at_the_shutdown_of_an_idle_manager() {
    let locks = LockManager::in_memory();
    let stopping = locks.stopping();
    assert_takes(Duration::ZERO, locks.shutdown_within(SECOND)).await;
    assert!(stopping.now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn obeys_the_earliest_of_several_shutdowns() {
    for (limit, stopped) in [(SECOND * 5, MS * 4_500), (SECOND * 60, SECOND * 9)] {
        let store = TestStore::new();
        let locks = store.manager();
        let body = hold(&locks, pending()).await;
        tokio::join!(
            assert_takes(stopped, locks.shutdown_within(Duration::MAX)),
            assert_takes(stopped, locks.shutdown_within(limit)),
            assert_takes(stopped, locks.shutdown_within(SECOND * 10)),
        );
        store.assert_free("k");
        assert_stopped(body).await;
        assert_takes(Duration::ZERO, locks.shutdown_within(limit)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn keeps_the_lock_of_a_guard_until_it_is_dropped() {
    let store = TestStore::new();
    let locks = store.manager();
    let guard = locks.lock("k").await.unwrap();
    assert_takes(SECOND * 9, locks.shutdown_within(SECOND * 9)).await;
    assert!(guard.is_lost());
    store.assert_locked("k");

    drop(guard);
    locks.shutdown_within(SECOND).await;
    store.assert_free("k");
}

#[tokio::test(start_paused = true)]
async fn releases_the_first_key_of_a_call_that_is_not_polled() {
    let store = TestStore::new();
    let locks = store.manager();
    let _other = store.peer().manager().lock("b").await.unwrap();
    let mut call = pin!(locks.lock_all(["a", "b"]).wait_forever().into_future());
    assert!(timeout(MS, call.as_mut()).await.is_err());
    store.assert_locked("a");
    assert_takes(MS * 500, locks.shutdown_within(MS * 500)).await;
    store.assert_free("a");
}

#[tokio::test(start_paused = true)]
async fn repeats_releases_until_the_limit() {
    let store = TestStore::new();
    let locks = store.manager();
    let guard = locks.lock("k").await.unwrap();
    store.disconnect();
    drop(guard);
    assert_takes(SECOND * 9, locks.shutdown_within(SECOND * 9)).await;
    store.assert_locked("k");

    store.reconnect();
    locks.shutdown_within(SECOND * 9).await;
    store.assert_free("k");
}

#[tokio::test(start_paused = true)]
async fn lets_a_holder_take_further_locks() {
    let store = TestStore::new();
    let locks = store.manager();
    let other = store.manager().lock("busy").await.unwrap();
    let inner = locks.clone();
    let body = hold(&locks, async move {
        // The first request waits when the shutdown begins, and the second comes later.
        let _busy = inner.lock("busy").wait_forever().await.unwrap();
        inner.lock("free").once(SECOND).await.unwrap().release().await.unwrap();
    })
    .await;
    sleep(SECOND).await;
    let outside = async {
        sleep(SECOND * 3).await;
        assert!(matches!(locks.lock("free").await, Err(LockError::NotConfigured { .. })));
        other.release().await.unwrap();
    };
    tokio::join!(assert_takes(SECOND * 3, locks.shutdown_within(SECOND * 9)), outside);
    body.await.unwrap().unwrap();
    store.assert_free("busy");
}

#[tokio::test(start_paused = true)]
async fn stops_a_holder_that_waits_for_a_further_lock() {
    let store = TestStore::new();
    let locks = store.manager();
    let _other = store.manager().lock("busy").await.unwrap();
    let request = locks.lock("busy").wait_forever();
    let body = hold(&locks, async { drop(request.await) }).await;
    assert_takes(MS * 8_100, locks.shutdown_within(SECOND * 9)).await;
    assert_stopped(body).await;
    store.assert_free("k");
    assert_eq!(store.manager().waiters("busy").await.unwrap(), Some(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn refuses_the_holder_of_another_manager() {
    let (closed, open) = (LockManager::in_memory(), LockManager::in_memory());
    closed.shutdown_within(SECOND).await;
    let guard = open.lock("k").await.unwrap();
    let nested = guard.run(closed.lock("inner").into_future()).await.unwrap();
    assert!(matches!(nested, Err(LockError::NotConfigured { .. })));
}
