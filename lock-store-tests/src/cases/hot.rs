//! Calls with `hot`, which pass a lock on inside their manager. The store sees an ordinary holder.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use lock_runtime::{LockGuard, LockRequest};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::cancellation::drop_after;
use crate::fixture::Fixture;
use crate::steps::{DAY, Polled, SOON, eventually, ms, park_after};

/// Two managers contend for one key without a pause. A plain call of a third gets the lock all the same.
pub async fn serves_a_plain_call_during_a_rush(store: &dyn Fixture) {
    let inside = Arc::new(AtomicUsize::new(0));
    let is_over = Arc::new(AtomicBool::new(false));
    let work = async |guard: LockGuard, inside: &AtomicUsize| {
        assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two hold the lock");
        yield_now().await;
        inside.fetch_sub(1, Ordering::SeqCst);
        guard.release().await.unwrap();
    };
    let managers = [store.connect().await, store.connect().await];
    let mut tasks = JoinSet::new();
    for locks in managers.iter().cycle().take(16) {
        let (locks, inside, is_over) = (locks.clone(), Arc::clone(&inside), Arc::clone(&is_over));
        tasks.spawn(async move {
            while !is_over.load(Ordering::SeqCst) {
                work(locks.lock("hot:rush").wait(DAY).hot().await.unwrap(), &inside).await;
                sleep(ms(1)).await;
            }
        });
    }
    let has_runs = async || managers.iter().all(|locks| locks.stats().passed_on > 20);
    eventually("both managers pass the lock on", SOON * 3, has_runs).await;
    let plain = store.connect().await;
    for _ in 0..3 {
        work(plain.lock("hot:rush").wait(SOON * 3).await.unwrap(), &inside).await;
    }
    is_over.store(true, Ordering::SeqCst);
    tasks.join_all().await;
    assert_eq!(plain.holder("hot:rush").await.unwrap(), None);
}

/// Drops the first, the second and the last call of a run at every poll. The other two are served.
pub async fn serves_a_run_beside_a_dropped_call(store: &dyn Fixture) {
    // A lock that is left behind outlasts the test.
    sweep(store, "hot:dropped", SOON * 6, async |request, polls| {
        let call = async { request.await.unwrap().release().await.unwrap() };
        (drop_after(Box::pin(call), polls).await, ())
    })
    .await;
}

/// Parks them instead, and keeps their futures until the other two are served.
pub async fn serves_a_run_beside_a_call_that_hangs(store: &dyn Fixture) {
    sweep(store, "hot:hanging", ms(1_500), async |request, polls| {
        let call = async { request.await?.release().await };
        let polled = park_after(call.boxed(), polls + 1).await;
        (matches!(polled, Polled::Ended(_)), polled)
    })
    .await;
}

/// Lines up three calls behind a rival, and lets `interrupt` stop one of them after more and more polls, until it says
/// that the call has ended before. What it returns beside that is kept until the lock is free.
async fn sweep<T>(
    store: &dyn Fixture,
    prefix: &str,
    ttl: Duration,
    interrupt: impl AsyncFn(LockRequest, usize) -> (bool, T),
) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let sweep_position = async |position: usize| {
        for polls in 0.. {
            assert!(polls < 100, "the call never ends");
            let key = format!("{prefix}:{position}:{polls}");
            let rival = others.lock(&key).wait(SOON).await.unwrap();
            let call = async |own| {
                let request = locks.lock(&key).ttl(ttl).wait(DAY).hot();
                if own == position {
                    return Some(interrupt(request, polls).await);
                }
                serve(request).await;
                None
            };
            let leave = async {
                sleep(ms(30)).await; // the calls usually wait by then
                drop(rival);
            };
            let (calls, ()) = tokio::join!(each_by_itself([call(0), call(1), call(2)]), leave);
            drop(others.lock(&key).wait(SOON * 2).await.unwrap());
            if calls.into_iter().flatten().any(|(has_ended, _kept)| has_ended) {
                break;
            }
        }
    };
    each_by_itself([0, 1, 2].map(sweep_position)).await;
}

/// Awaits futures together, and polls each only when it was woken itself.
async fn each_by_itself<F: Future>(futures: [F; 3]) -> Vec<F::Output> {
    FuturesUnordered::from_iter(futures).collect().await
}

async fn serve(request: LockRequest) {
    let guard = timeout(SOON * 3, request).await.expect("a call is blocked").unwrap();
    // A busy machine may be too slow for a short ttl, or for the reply.
    if let Err(error) = guard.release().await {
        assert!(error.is_lost() || error.is_unavailable(), "{error}");
    }
}
