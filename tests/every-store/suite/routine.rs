//! The renewals that a manager sends each second, long before a lease is due.

use futures_util::future::join_all;
use harness::eventually;
use lock_runtime::{LockGuard, LossCause};
use tokio::time::{sleep, timeout};

use crate::{SOON, Store, ms, token};

/// Waits until the deadline of a lease moves.
async fn next_renewal(guard: &LockGuard) {
    let mut before = guard.remaining();
    let has_moved = async || {
        let now = guard.remaining();
        std::mem::replace(&mut before, now) < now
    };
    eventually("the lease is renewed", SOON * 2, has_moved).await;
}

/// The backstop of this lease is due after more than half a minute.
pub async fn notices_a_loss_long_before_the_backstop(store: &dyn Store) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let guard = locks.lock("routine").ttl(SOON * 6).await.unwrap();
    next_renewal(&guard).await;
    assert!(others.force_release("routine", &token(&guard)).await.unwrap());
    assert_eq!(timeout(SOON * 2, guard.lost()).await, Ok(LossCause::Taken));
}

/// The releases are spread around the time of a tick. A renewal that prolonged or revived a released lock would keep it
/// for a ttl, which is longer than the wait.
pub async fn releases_beside_routine_renewals(store: &dyn Store) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let timer = locks.lock("beside").await.unwrap();
    let key = |number: u64| format!("beside:{number}");
    let take = async |number| {
        let request = locks.lock(key(number)).wait(SOON);
        match number % 3 {
            0 => request.min_hold(ms(5_000)),
            1 => request.hot(),
            _ => request,
        }
        .await
        .unwrap()
    };
    let guards = join_all((0..24).map(take)).await;
    next_renewal(&timer).await;
    let release = async |(number, guard): (u64, LockGuard)| {
        sleep(ms(976 + number * 2)).await;
        if number % 2 == 0 {
            guard.release().await.unwrap();
        } else {
            drop(guard);
        }
        others.lock(key(number)).wait(SOON * 2).await.unwrap().release().await.unwrap();
    };
    join_all((0..).zip(guards).map(release)).await;
    timer.release().await.unwrap();
}
