//! What calls leave behind.

use futures_util::future::BoxFuture;
use lock_runtime::{LockError, LockManager, LockRequest};
use tokio::time::sleep;

use crate::fixture::Fixture;
use crate::steps::{DAY, Polled, SOON, ms, pair, park_after};

/// Polls `work` a number of times, drops it, and returns whether it was done before.
pub(super) async fn drop_after(work: BoxFuture<'static, ()>, polls: usize) -> bool {
    polls > 0 && matches!(park_after(work, polls).await, Polled::Ended(()))
}

/// Drops calls that take, wait for or release a lock, at every poll.
pub async fn leaves_nothing_of_a_dropped_call(store: &dyn Fixture) {
    let (key, locks, others) = ("dropped:call", store.connect().await, store.connect().await);
    let is_free = async || others.lock(key).wait(SOON).await.unwrap().release().await.unwrap();
    sweep(|| locks.lock(key), || others.lock(key), is_free).await;
}

/// Drops calls for three keys at every poll, also while they wait for the last one.
pub async fn leaves_no_key_of_a_dropped_call(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let keys = ["dropped:a", "dropped:b", "dropped:c"];
    let is_free = async || others.lock_all(keys).wait(SOON).await.unwrap().release().await.unwrap();
    sweep(|| locks.lock_all(keys), || others.lock(keys[2]), is_free).await;
}

/// Drops members at every poll: alone, behind a writer, and beside a member that stays.
pub async fn leaves_nothing_of_a_dropped_member(store: &dyn Fixture) {
    let (key, (locks, others)) = ("dropped:member", pair(store).await);
    let is_free = async || others.lock(key).wait(SOON).await.unwrap().release().await.unwrap();
    sweep(|| locks.lock(key).shared(), || others.lock(key), is_free).await;
    let permit = || others.lock(key).permits(2).wait(SOON);
    let staying = permit().await.unwrap();
    let has_room = async || permit().await.unwrap().release().await.unwrap();
    sweep(|| locks.lock(key).permits(2), permit, has_room).await;
    staying.release().await.unwrap();
}

/// Drops deliveries at every poll. Only a success leaves a record, and does so before the next delivery begins.
pub async fn records_a_dropped_call_only_after_a_success(store: &dyn Fixture) {
    let (key, (locks, others)) = ("dropped:once", pair(store).await);
    let once = |request: LockRequest| request.ttl(SOON * 6).once(DAY).wait(SOON);
    let runs = async || once(others.lock(key)).await.unwrap().release().await.unwrap();
    sweep(|| once(locks.lock(key)), || others.lock(key), runs).await;
    for polls in 0.. {
        assert!(polls < 100, "the work never ends");
        // Each round has its own key. A write that an earlier round has abandoned may still arrive, and under a shared
        // key it could hide that this round has left no record.
        let deliver = |locks: &LockManager| once(locks.lock(format!("{key}:{polls}")));
        let (guard, duplicate) = (deliver(&locks).await.unwrap(), deliver(&others));
        guard.mark_done();
        let is_released =
            drop_after(Box::pin(async { guard.release().await.unwrap() }), polls).await;
        let refusal = async { assert!(duplicate.await.unwrap_err().is_done()) };
        let is_refused = drop_after(Box::pin(refusal), polls).await;
        assert!(deliver(&others).await.unwrap_err().is_done());
        if is_released && is_refused {
            break;
        }
    }
}

/// Drops a call at every poll from its request to its release, with and without a `rival` ahead, and checks the lock.
/// `check` waits for a small part of the ttl, so it fails if the lock was left to expire.
async fn sweep(
    request: impl Fn() -> LockRequest,
    rival: impl Fn() -> LockRequest,
    check: impl AsyncFn(),
) {
    for has_rival in [false, true] {
        for polls in 0.. {
            assert!(polls < 100, "the work never ends");
            let rival = if has_rival { Some(rival().wait(SOON).await.unwrap()) } else { None };
            let request = request().ttl(SOON * 6).wait(SOON);
            let call = Box::pin(async { request.await.unwrap().release().await.unwrap() });
            let leave = async {
                if let Some(rival) = rival {
                    sleep(ms(20)).await; // the call usually waits by then
                    rival.release().await.unwrap();
                }
            };
            // A task of its own, so that only its own progress counts as a poll.
            let (is_done, ()) = tokio::join!(tokio::spawn(drop_after(call, polls)), leave);
            check().await;
            if is_done.unwrap() {
                break;
            }
        }
    }
}

/// Shuts down with dropped guards, and with a holder that finishes meanwhile.
pub async fn releases_all_locks_at_shutdown(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let keys = (0..20).map(|number| format!("shutdown:{number}"));
    for key in keys.clone() {
        drop(locks.lock(key).ttl(SOON * 6).await.unwrap());
    }
    let held = locks.lock("shutdown:held").ttl(SOON * 6).await.unwrap();
    let holder = tokio::spawn(async move {
        sleep(ms(300)).await;
        held.release().await
    });
    locks.shutdown_within(SOON * 4).await;
    for key in keys.chain(["shutdown:held".to_owned()]) {
        others.lock(key).await.unwrap().release().await.unwrap();
    }
    holder.await.unwrap().unwrap();
    let error = locks.lock("shutdown:0").await.unwrap_err();
    assert!(matches!(error, LockError::NotConfigured { .. }), "{error}");
}
