//! `once`, and its records.

use futures_util::future::join_all;
use lock_runtime::LockError;
use tokio::time::Instant;

use crate::fixture::Fixture;
use crate::steps::{
    DAY, SOON, assert_busy, assert_lost, enqueue, eventually, granted, ms, pair, token,
};

/// Delivers one event to three managers at once, and again afterwards.
pub async fn runs_one_of_many_deliveries(store: &dyn Fixture) {
    let managers = join_all((0..3).map(|_| store.connect_extended())).await;
    let deliver = async |number: usize| match managers[number % 3]
        .lock("event")
        .once(DAY)
        .wait(SOON * 6)
        .await
    {
        Ok(guard) => {
            guard.mark_done();
            guard.release().await.unwrap();
            1
        }
        Err(LockError::Done { .. }) => 0,
        Err(error) => panic!("{error}"),
    };
    assert_eq!(join_all((0..100).map(deliver)).await.iter().sum::<u32>(), 1);
    assert_eq!(join_all((0..3).map(deliver)).await, [0; 3]);
}

/// The first delivery fails, and the second succeeds and drops its guard.
pub async fn records_only_a_success(store: &dyn Fixture) {
    let (key, (locks, others)) = ("retried", pair(store).await);
    let first = locks.lock(key).once(DAY).await.unwrap();
    assert_busy(others.lock(key).once(DAY)).await;
    let second = enqueue(&others, key, |request| request.once(DAY)).await;
    let third = enqueue(&locks, key, |request| request.once(DAY)).await;
    first.release().await.unwrap();
    granted(second).await.mark_done();
    let third = tokio::time::timeout(SOON, third).await.unwrap().unwrap();
    assert!(third.unwrap_err().is_done());
}

/// A record is no lock, is also found while the lock is busy, and can be forgotten.
pub async fn shows_and_forgets_a_record(store: &dyn Fixture) {
    let (key, keep, (locks, others)) = ("record:a/b 中", DAY * 400, pair(store).await);
    assert_eq!(others.record(key).await.unwrap(), None);
    let guard = locks.lock(key).once(keep).await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
    let left = others.record(key).await.unwrap().expect("it is recorded");
    assert!(left + SOON * 6 > keep && left < keep + keep / 50, "{left:?}");
    assert_eq!(others.record("record:a").await.unwrap(), None);
    assert_eq!(others.list("record:").await.unwrap(), []);
    let plain = locks.lock(key).await.unwrap();
    assert!(others.lock(key).once(DAY).await.unwrap_err().is_done());
    plain.release().await.unwrap();
    assert!(others.forget(key).await.unwrap());
    assert!(!others.forget(key).await.unwrap());
    locks.lock(key).once(DAY).await.unwrap().release().await.unwrap();
}

/// A duplicate that waited for the lock would never return here.
pub async fn answers_a_duplicate_without_the_lock(store: &dyn Fixture) {
    let (key, (locks, others)) = ("answered", pair(store).await);
    let guard = locks.lock(key).once(DAY).await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
    let plain = locks.lock(key).await.unwrap();
    let duplicate = tokio::time::timeout(SOON, others.lock(key).once(DAY).wait_forever()).await;
    assert!(duplicate.expect("the duplicate waits for the lock").unwrap_err().is_done());
    plain.release().await.unwrap();
}

/// A body that has succeeded is done, even if its lock has just been taken away.
pub async fn records_a_success_after_a_loss(store: &dyn Fixture) {
    let (locks, others) = pair(store).await;
    let guard = locks.lock("late").once(DAY).await.unwrap();
    assert!(others.force_release("late", &token(&guard)).await.unwrap());
    guard.mark_done();
    assert_lost(&locks, guard).await;
    assert!(others.lock("late").once(DAY).await.unwrap_err().is_done());
}

/// Records outlive their manager, and each ends at its own time.
pub async fn expires_a_record(store: &dyn Fixture) {
    let (keep, (locks, others)) = (ms(1_000), pair(store).await);
    let began = Instant::now();
    for (key, keep) in [("lapsed:before", DAY), ("lapsed", keep), ("lapsed:after", DAY)] {
        locks.lock(key).once(keep).await.unwrap().mark_done();
    }
    locks.shutdown_within(SOON * 4).await;
    let is_kept = async |key| others.record(key).await.unwrap().is_some();
    eventually("the record expires", SOON * 3, async || !is_kept("lapsed").await).await;
    assert!(began.elapsed() >= keep, "{:?}", began.elapsed());
    assert!(is_kept("lapsed:before").await && is_kept("lapsed:after").await);
    others.lock("lapsed").once(keep).await.unwrap().release().await.unwrap();
}
