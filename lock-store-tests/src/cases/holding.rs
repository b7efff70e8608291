//! The life of a lease.

use std::convert::identity;
use std::future::pending;

use lock_runtime::{LockError, LossCause};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::Fixture;
use crate::steps::{BRIEF, SHORT, SOON, assert_lost, enqueue, granted, ms, token};

/// The holder counts on less time than the store does.
pub async fn counts_a_lease_from_before_the_request(store: &dyn Fixture) {
    // The margin of this ttl is over three seconds, so it also covers a request that leaves late.
    let (locks, ttl) = (store.connect().await, SOON * 6);
    for _ in 0..5 {
        let before = Instant::now();
        let guard = locks.lock("deadline").ttl(ttl).await.unwrap();
        let (elapsed, remaining) = (before.elapsed(), guard.remaining());
        assert!(elapsed + remaining < ttl, "{remaining:?}");
        guard.release().await.unwrap();
    }
}

/// Holds a lock for longer than two ttls.
pub async fn renews_a_held_lock(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let guard = locks.lock("renewal").ttl(SHORT).await.unwrap();
    guard.run(sleep(SHORT * 2 + ms(500))).await.unwrap();
    assert!(others.lock("renewal").await.unwrap_err().is_busy());
    guard.release().await.unwrap();
}

/// The holder stops before the next one begins.
pub async fn expires_without_renewal(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let began = Instant::now();
    let first = locks.lock("expiry").ttl(BRIEF).renew(false).await.unwrap();
    let take_over = async {
        let second = others.lock("expiry").wait(SOON).await.unwrap();
        assert!(first.is_lost(), "two hold the lock");
        second
    };
    let (stopped, second) = tokio::join!(first.run(pending::<()>()), take_over);
    let error = stopped.unwrap_err();
    assert!(matches!(error, LockError::Lost { cause: LossCause::Expired, .. }), "{error}");
    assert!(began.elapsed() >= BRIEF * 99 / 100, "{:?}", began.elapsed());
    second.release().await.unwrap();
}

/// The next renewal shows that the lock is gone, whether it is free by then or has another holder.
pub async fn reports_the_loss_of_a_lock(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let guard = locks.lock("loss").ttl(SHORT).await.unwrap();
    let holder = others.holder("loss").await.unwrap().expect("the lock is held").token;
    assert!(others.force_release("loss", &holder).await.unwrap());
    assert!(!others.force_release("loss", &holder).await.unwrap(), "it does not hold the lock");
    let replaced = locks.lock("loss:replaced").ttl(SHORT).await.unwrap();
    assert!(others.force_release("loss:replaced", &token(&replaced)).await.unwrap());
    let next = others.lock("loss:replaced").wait(SOON).await.unwrap();
    assert_eq!(timeout(SOON, guard.lost()).await.unwrap(), LossCause::Taken);
    assert_eq!(timeout(SOON, replaced.lost()).await.unwrap(), LossCause::Taken);
    next.release().await.unwrap();
    others.lock("loss").await.unwrap().release().await.unwrap();
}

/// Renewals do not extend the whole hold.
pub async fn stops_the_holder_at_max_hold(store: &dyn Fixture) {
    let locks = store.connect().await;
    let guard = locks.lock("max-hold").max_hold(ms(500)).await.unwrap();
    let error = guard.run(pending::<()>()).await.unwrap_err();
    assert!(matches!(error, LockError::Lost { cause: LossCause::MaxHold, .. }), "{error}");
    drop(guard);
    locks.lock("max-hold").wait(SOON).await.unwrap().release().await.unwrap();
}

/// A waiter begins when the time is over, and an operator can end it.
pub async fn keeps_the_lock_for_min_hold(store: &dyn Fixture) {
    let locks = store.connect().await;
    let began = Instant::now();
    locks.lock("min-hold").min_hold(BRIEF).await.unwrap().release().await.unwrap();
    assert!(locks.lock("min-hold").await.unwrap_err().is_busy());
    let guard = locks.lock("min-hold").wait(SOON).min_hold(SOON * 2).await.unwrap();
    assert!(began.elapsed() >= BRIEF * 99 / 100, "{:?}", began.elapsed());
    guard.release().await.unwrap();
    let token = locks.holder("min-hold").await.unwrap().expect("the lock is kept").token;
    assert!(locks.force_release("min-hold", &token).await.unwrap());
    locks.lock("min-hold").wait(SOON).await.unwrap().release().await.unwrap();
}

/// The release is the first to find the loss; the lock is free by then, or has another holder.
pub async fn reports_a_loss_at_the_release(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    for (is_kept, is_taken) in [(false, false), (false, true), (true, false), (true, true)] {
        let key = format!("late-loss:{is_kept}:{is_taken}");
        let request = locks.lock(&key);
        let guard = if is_kept { request.min_hold(SOON) } else { request }.await.unwrap();
        assert!(others.force_release(&key, &token(&guard)).await.unwrap());
        let next = if is_taken { Some(others.lock(&key).wait(SOON).await.unwrap()) } else { None };
        assert_lost(&locks, guard).await;
        let holder = others.holder(&key).await.unwrap();
        assert_eq!(holder.map(|holder| holder.token.into()), next.as_ref().map(token));
    }
}

/// The waiter gets a lock that `min_hold` kept, and a newcomer does not overtake it.
pub async fn hands_over_a_kept_lock_by_force(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let guard = locks.lock("kept").min_hold(SOON * 3).await.unwrap();
    let kept = token(&guard);
    guard.release().await.unwrap();
    let waiting = enqueue(&others, "kept", identity).await;
    assert!(locks.force_release("kept", &kept).await.unwrap());
    assert!(locks.lock("kept").await.expect_err("a newcomer has the lock").is_busy());
    granted(waiting).await.release().await.unwrap();
}

/// The lock of a job that has ended is kept for `min_hold`, and not for its ttl.
pub async fn ends_min_hold_after_a_shutdown(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let began = Instant::now();
    let guard = locks.lock("job").ttl(SOON * 6).min_hold(ms(2_000)).await.unwrap();
    guard.release().await.unwrap();
    locks.shutdown_within(SOON * 4).await;
    drop(locks);
    let guard = others.lock("job").wait(SOON).await.unwrap();
    assert!(began.elapsed() >= ms(1_990), "{:?}", began.elapsed());
    guard.release().await.unwrap();
}
