//! The faults and the checks of [`TestStore`].

use tokio::time::{Instant, sleep, sleep_until};

use super::*;
use crate::error::{LockError, LossCause};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn stops_a_holder_that_is_disconnected_before_a_peer_begins() {
    let (store, history) = (TestStore::new(), History::new());
    let peer = store.peer();
    let held = store.manager().lock("k").ttl(SECOND * 30).await.unwrap();
    store.disconnect();
    let first = held.run(async {
        let _work = history.begin("k");
        sleep(SECOND * 3600).await;
    });
    let peer_locks = peer.manager();
    let second = async {
        let _held = peer_locks.lock("k").wait(SECOND * 60).await.unwrap();
        drop(history.begin("k"));
    };
    let (lost, ()) = tokio::join!(first, second);
    assert!(matches!(lost, Err(LockError::Lost { cause: LossCause::Expired, .. })), "{lost:?}");
    history.assert_exclusive();
}

#[tokio::test(start_paused = true)]
async fn refuses_requests_during_an_outage() {
    let store = TestStore::new();
    let locks = store.manager();
    store.disconnect();
    assert!(locks.lock("k").await.unwrap_err().is_unavailable());
    store.reconnect();
    let held = locks.lock("k").await.unwrap();
    store.assert_locked("k");
    held.release().await.unwrap();
    store.assert_free("k");
}

#[tokio::test(start_paused = true)]
async fn fails_a_waiter_when_an_outage_begins() {
    let store = TestStore::new();
    let _held = store.peer().manager().lock("k").await.unwrap();
    let locks = store.manager();
    let outage = async {
        sleep(SECOND).await;
        store.disconnect();
    };
    let (refused, ()) = tokio::join!(locks.lock("k").wait(SECOND * 20).into_future(), outage);
    assert!(refused.unwrap_err().is_unavailable());
    // The waiter has left the queue, although its release could not be sent.
    sleep(SECOND * 3600).await;
    assert!(store.memory.queue(&"k".into()).is_empty());
}

#[tokio::test(start_paused = true)]
async fn stops_a_holder_at_once_when_its_lock_is_taken_away() {
    let store = TestStore::new();
    for delay in [Duration::ZERO, SECOND] {
        let held = store.manager().lock("k").await.unwrap();
        let begun = Instant::now();
        let fault = async {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            store.take_away("k");
        };
        let (lost, ()) = tokio::join!(held.run(sleep(SECOND * 3600)), fault);
        let is_taken = matches!(lost, Err(LockError::Lost { cause: LossCause::Taken, .. }));
        assert!(is_taken && begun.elapsed() < delay + SECOND / 10, "{lost:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn leaves_no_lock_behind_when_a_reply_is_lost() {
    let store = TestStore::new();
    let locks = store.manager();
    store.lose_next_reply();
    assert!(locks.lock("k").await.unwrap_err().is_unavailable());
    locks.shutdown_within(SECOND * 30).await;
    store.assert_free("k");
}

#[tokio::test(start_paused = true)]
async fn loses_the_reply_to_a_release_and_not_to_a_renewal() {
    let store = TestStore::new();
    let held = store.manager().lock("k").await.unwrap();
    store.lose_next_reply();
    sleep(SECOND * 60).await;
    assert!(held.release().await.unwrap_err().is_unavailable());
}

/// Returns whether a lease is lost in an outage, what is left of it afterwards, and when a waiter has given up.
async fn times_in_an_outage(length: Duration) -> (bool, Duration, Duration) {
    let (store, began) = (TestStore::new(), Instant::now());
    let locks = store.manager();
    let held = locks.lock("k").ttl(SECOND * 300).await.unwrap();
    sleep(SECOND * 55 / 10).await;
    store.disconnect();
    assert!(locks.lock("other").wait(SECOND * 60).await.unwrap_err().is_unavailable());
    let gave_up = began.elapsed();
    sleep_until(began + length).await;
    store.reconnect();
    sleep(SECOND * 15).await;
    (held.is_lost(), held.remaining(), gave_up)
}

#[tokio::test(start_paused = true)]
async fn takes_the_same_steps_in_each_run() {
    for seconds in [30, 250, 280] {
        let first = times_in_an_outage(SECOND * seconds).await;
        for _ in 0..10 {
            assert_eq!(times_in_an_outage(SECOND * seconds).await, first, "{seconds}");
        }
    }
}

#[tokio::test]
#[should_panic(expected = r#"the lock "k" is free"#)]
async fn reports_a_lock_that_is_free() {
    TestStore::new().assert_locked("k");
}

#[tokio::test]
#[should_panic(expected = r#"the lock "k" is held"#)]
async fn reports_a_lock_that_is_held() {
    let store = TestStore::new();
    let _held = store.manager().lock("k").await.unwrap();
    store.assert_free("k");
}

#[tokio::test(start_paused = true)]
async fn takes_a_lock_away_from_a_whole_group() {
    let store = TestStore::new();
    let locks = store.manager();
    let readers =
        [locks.lock("k").shared().await.unwrap(), locks.lock("k").shared().await.unwrap()];
    store.assert_holders("k", 2);
    store.take_away("k");
    store.assert_holders("k", 0);
    for reader in readers {
        assert_eq!(reader.lost().await, LossCause::Taken);
    }
}

#[tokio::test(start_paused = true)]
async fn writes_a_record_only_after_an_outage() {
    let store = TestStore::new();
    let locks = store.manager();
    let held = locks.lock("k").once(SECOND * 60).await.unwrap();
    store.disconnect();
    held.mark_done();
    assert!(held.release().await.unwrap_err().is_unavailable());
    store.assert_not_done("k");
    store.reconnect();
    sleep(SECOND * 20).await;
    store.assert_done("k");
    sleep(SECOND * 60).await;
    store.assert_not_done("k");
}

#[cfg(feature = "serde")]
#[tokio::test(start_paused = true)]
async fn replays_a_result_that_was_written_after_an_outage() {
    let store = TestStore::new();
    let locks = store.manager();
    let request = || locks.lock("k").once(SECOND * 60).replay().wait(SECOND * 30);
    let held = request().await.unwrap();
    store.disconnect();
    held.mark_done_with(&7);
    assert!(held.release().await.unwrap_err().is_unavailable());

    // The first read of this duplicate fails, and it waits out the outage.
    let outage = async {
        sleep(SECOND).await;
        store.reconnect();
    };
    let (duplicate, ()) = tokio::join!(request().into_future(), outage);
    assert_eq!(duplicate.unwrap_err().replayed(), Some(7));
    store.assert_replays("k", &7);
}
