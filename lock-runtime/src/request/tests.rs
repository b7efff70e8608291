//! Several keys and `once` over time, on a made-up clock.

mod hot;
mod together;

use std::future::pending;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::error::{LossCause, Step};
use crate::testing::TestStore;

const SECOND: Duration = Duration::from_secs(1);

/// Awaits a request while another client holds `b` for ten seconds. Runs `meanwhile` after five.
async fn behind_b(store: &TestStore, request: LockRequest, meanwhile: impl FnOnce()) -> LockGuard {
    let rival = store.peer().manager().lock("b").await.unwrap();
    let release = async {
        sleep(SECOND * 5).await;
        meanwhile();
        sleep(SECOND * 5).await;
        rival.release().await.unwrap();
    };
    tokio::join!(request.ttl(SECOND).wait(SECOND * 20), release).0.unwrap()
}

#[tokio::test(start_paused = true)]
async fn counts_max_hold_from_the_last_key() {
    let store = TestStore::new();
    let request = store.manager().lock_all(["b", "a"]).max_hold(SECOND / 10);
    let guard = behind_b(&store, request, || store.assert_locked("a")).await;
    let began = Instant::now();
    assert_eq!(guard.lost().await, LossCause::MaxHold);
    assert_eq!(began.elapsed(), SECOND / 10);
}

#[tokio::test(start_paused = true)]
async fn counts_an_unrenewed_ttl_from_the_last_key() {
    let store = TestStore::new();
    let locks = store.manager();
    let guard = behind_b(&store, locks.lock_all(["a", "b"]).renew(false), || {}).await;
    assert_eq!(locks.stats().lost, 0);
    let began = Instant::now();
    let lost = guard.run(pending::<()>()).await;
    assert!(matches!(lost, Err(LockError::Lost { cause: LossCause::Expired, .. })));
    assert!((SECOND * 9 / 10..SECOND).contains(&began.elapsed()));
    sleep(SECOND / 10).await;
    store.assert_free("a");
    store.assert_free("b");
}

#[tokio::test(start_paused = true)]
async fn leaves_keys_unrenewed_within_max_hold() {
    let store = TestStore::new();
    let request = store.manager().lock_all(["a", "b"]).renew(false).max_hold(SECOND * 9 / 10);
    let guard = behind_b(&store, request, || {}).await;
    assert_eq!(guard.lost().await, LossCause::MaxHold);
    sleep(SECOND / 5).await;
    store.assert_free("a");
    store.assert_free("b");
}

#[tokio::test(start_paused = true)]
async fn begins_again_after_a_loss_during_the_wait() {
    let store = TestStore::new();
    let request = store.manager().lock_all(["a", "b"]);
    let guard = behind_b(&store, request, || store.take_away("a")).await;
    guard.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn applies_min_hold_only_if_the_hold_began() {
    let store = TestStore::new();
    let locks = store.manager();
    let both = || locks.lock_all(["a", "b"]).min_hold(SECOND);
    let rival = locks.lock("b").await.unwrap();
    assert!(both().await.unwrap_err().is_busy());
    store.assert_free("a");
    rival.release().await.unwrap();
    both().await.unwrap().release().await.unwrap();
    store.assert_locked("a");
    store.assert_locked("b");
}

#[tokio::test(start_paused = true)]
async fn ignores_min_hold_of_a_grant_at_shutdown() {
    let store = TestStore::new();
    let (locks, rival) = (store.manager(), store.peer().manager().lock("a").await.unwrap());
    let mut request = locks.lock("a").min_hold(SECOND * 20).wait(SECOND).into_future();
    assert!((&mut request).now_or_never().is_none());
    rival.release().await.unwrap();
    let ((), refused) = tokio::join!(biased; locks.shutdown_within(SECOND * 30), request);
    assert!(refused.is_err());
    store.assert_free("a");
}

#[tokio::test(start_paused = true)]
async fn shares_one_wait_among_all_keys() {
    let store = TestStore::new();
    let (rivals, began) = (store.peer().manager(), Instant::now());
    let (a, _b) = (rivals.lock("a").await.unwrap(), rivals.lock("b").await.unwrap());
    let release = async {
        sleep(SECOND * 3).await;
        a.release().await.unwrap();
    };
    let (busy, ()) = tokio::join!(store.manager().lock_all(["a", "b"]).wait(SECOND * 5), release);
    assert!(matches!(busy, Err(LockError::Busy { key, .. }) if key.as_str() == "b"));
    assert_eq!(began.elapsed(), SECOND * 5);
    store.assert_free("a");
}

#[tokio::test(start_paused = true)]
async fn checks_re_entry_for_each_key() {
    let locks = LockManager::in_memory();
    let guard = locks.lock_all(["b", "c"]).await.unwrap();
    let inner = guard.run(locks.lock_all(["a", "c"]).into_future()).await.unwrap();
    assert!(matches!(inner, Err(LockError::AlreadyHeld { key }) if key.as_str() == "c"));
}

#[tokio::test(start_paused = true)]
async fn finds_fences_by_keys_without_the_prefix() {
    let locks = LockManager::builder().key_prefix("shop:").store(TestStore::new());
    let guard = locks.lock_all(["a", "b"]).fenced().await.unwrap();
    assert!(guard.fence_of("b").is_some());
    assert_eq!((guard.fence_of("c"), guard.fence(), guard.lease().try_fence()), (None, None, None));
}

#[tokio::test(start_paused = true)]
async fn keeps_the_lock_until_the_record_is_written() {
    let store = TestStore::new();
    let guard = store.manager().lock("a").once(SECOND * 60).await.unwrap();
    guard.mark_done();
    store.disconnect();
    assert!(matches!(
        guard.release().await,
        Err(LockError::Unavailable { step: Step::Record, .. })
    ));
    let duplicate = store.peer().manager().lock("a").once(SECOND * 60).wait(SECOND * 20);
    let recover = async {
        sleep(SECOND * 5).await;
        store.reconnect();
    };
    assert!(tokio::join!(duplicate, recover).0.unwrap_err().is_done());
    store.assert_free("a");
}

#[tokio::test(start_paused = true)]
async fn writes_the_record_after_an_outage_beyond_the_ttl() {
    let store = TestStore::new();
    let guard = store.manager().lock("a").ttl(SECOND).once(SECOND * 600).await.unwrap();
    guard.mark_done();
    store.disconnect();
    drop(guard);
    sleep(SECOND * 60).await;
    store.assert_not_done("a");
    store.reconnect();
    sleep(SECOND * 2).await;
    store.assert_done("a");
}

#[tokio::test(start_paused = true)]
async fn releases_earlier_keys_of_a_call_that_hangs() {
    for renew in [true, false] {
        let store = TestStore::new();
        let rival = store.peer().manager().lock("b").await.unwrap();
        let request = store.manager().lock_all(["a", "b"]).ttl(SECOND).renew(renew);
        let mut request = request.wait_forever().into_future();
        assert!(timeout(SECOND * 10, &mut request).await.is_err());
        store.assert_locked("a");
        sleep(SECOND * 11 / 10).await;
        store.assert_free("a");

        rival.release().await.unwrap();
        let guard = request.await.unwrap();
        store.assert_locked("a");
        guard.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn writes_the_record_of_a_call_that_hangs_after_its_work() {
    for max_hold in [SECOND / 2, SECOND * 600] {
        let store = TestStore::new();
        let request = store.manager().lock("a").ttl(SECOND).max_hold(max_hold).once(SECOND * 60);
        let guard = request.await.unwrap();
        guard.mark_done();
        let write = guard.keep_while_polled(pending::<()>());
        assert!(write.now_or_never().is_none());
        sleep(SECOND * 11 / 10).await;
        store.assert_done("a");
        store.assert_free("a");
    }
}

#[tokio::test(start_paused = true)]
async fn keeps_several_keys_of_a_body_that_is_not_polled() {
    let store = TestStore::new();
    let guard = behind_b(&store, store.manager().lock_all(["a", "b"]), || {}).await;
    sleep(SECOND * 60).await;
    guard.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn records_a_stream_whose_end_is_never_read() {
    for taken in [1, 2] {
        let store = TestStore::new();
        let guard = store.manager().lock("a").once(SECOND * 60).await.unwrap();
        let slow = stream::iter([1, 2]).then(|item| sleep(SECOND).map(move |()| item));
        let items = guard.stream(slow.map(Ok::<_, LockError>));
        assert_eq!(items.take(taken).count().await, taken);
        let again = store.manager().lock("a").once(SECOND * 60).wait(SECOND).await;
        assert_eq!(again.is_err_and(|error| error.is_done()), taken == 2);
    }
}

#[tokio::test(start_paused = true)]
async fn says_that_all_permits_are_in_use() {
    let locks = LockManager::in_memory();
    let export = || locks.lock("export").permits(2);
    let _running = (export().await.unwrap(), export().await.unwrap());
    let error = export().await.unwrap_err().to_string();
    assert!(
        error.contains("all of its permits are in use") && !error.contains("held by"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn refuses_options_that_contradict_each_other() {
    let locks = LockManager::in_memory();
    for (request, expected) in [
        (locks.lock("a").permits(0), "between 1 and 1000000"),
        (locks.lock("a").permits(2).fenced(), "`fenced` needs a single holder"),
        (locks.lock("a").shared().min_hold(SECOND), "`min_hold` needs a single holder"),
        (locks.lock("a").shared().once(SECOND), "`once` needs a single holder"),
        (locks.lock_all(["a"]).once(SECOND), "`once` needs a single key"),
        (locks.lock("a").once(Duration::ZERO), "records nothing"),
        (locks.lock("a").once(Duration::MAX), "longer than 400 days"),
    ] {
        let error = request.await.unwrap_err();
        assert!(
            matches!(&error, LockError::InvalidOption { reason, .. } if reason.contains(expected)),
            "{error}"
        );
    }
}

#[tokio::test]
async fn panics_for_the_fence_of_a_lease_without_one() {
    let locks = LockManager::in_memory();
    for request in [
        locks.lock("plain"),
        locks.lock("member").permits(2),
        locks.lock("reader").shared(),
        locks.lock_all(["a", "b"]).fenced(),
    ] {
        let guard = request.await.unwrap();
        let panic = tokio::spawn(async move { guard.lease().fence() }).await.unwrap_err();
        let message = panic.to_string();
        assert!(
            ["try_fence", "fence_of", "fenced()"].iter().all(|it| message.contains(it)),
            "{message}"
        );
    }
    let list_of_one = locks.lock_all(["c"]).fenced().await.unwrap();
    assert_eq!(Some(list_of_one.lease().fence()), list_of_one.fence_of("c"));
}
