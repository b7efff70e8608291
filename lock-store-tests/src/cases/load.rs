//! Many calls, and what they leave in the store.

use std::time::Duration;

use futures_util::future::try_join_all;
use lock_runtime::LockManager;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::Fixture;
use crate::steps::{BRIEF, SOON, ms};

/// The ttl of the many calls: a lock that they leave behind outlasts the test.
const LONG: Duration = ms(100_000);

/// The ttl of the leases that have to outlast a large burst or a long storm. It leaves their backstop less than a second.
const HELD_TTL: Duration = ms(3_000);
/// The number of those leases. A manager makes 100 routine renewals a second, so fewer would never need their backstop.
const HELD: usize = 400;

/// More calls at once than PostgreSQL (256), etcd (128) and ZooKeeper (64) have requests in flight.
pub async fn serves_a_burst(store: &dyn Fixture) {
    let locks = store.connect().await;
    burst(&locks, "burst:", 300).await;
}

/// More than Redis has in flight (2,048), just as held leases need their backstop.
pub async fn nightly_serves_a_large_burst(store: &dyn Fixture) {
    let locks = store.connect().await;
    beside_backstops(&locks, burst(&locks, "large-burst:", 10_000)).await;
}

/// More dropped calls for one key than a manager has background releases in flight (256).
pub async fn survives_a_storm_of_dropped_calls(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    storm(&locks, &others, "storm:hot", (40, 8)).await;
    wait_until_gone(store, &locks, "storm:hot").await;
}

/// Forty thousand of them, just as held leases need their backstop.
pub async fn nightly_survives_a_long_storm(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    beside_backstops(&locks, storm(&locks, &others, "long-storm:hot", (80, 500))).await;
    wait_until_gone(store, &locks, "long-storm:hot").await;
}

/// Ends locks in each way, on keys that are never used again.
pub async fn stores_nothing_of_past_locks(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let guard = locks.lock("past:contended").await.unwrap();
    assert!(store.stored().await.iter().any(|name| name.contains("past:contended")));
    assert!(others.lock("past:contended").wait(ms(100)).await.unwrap_err().is_busy());
    guard.release().await.unwrap();
    let mut expiring = Vec::new();
    for number in 0..5 {
        let lock = |kind| locks.lock(format!("past:{kind}:{number}"));
        lock("released").await.unwrap().release().await.unwrap();
        lock("fenced").fenced().await.unwrap().release().await.unwrap();
        lock("kept").min_hold(BRIEF).await.unwrap().release().await.unwrap();
        drop(lock("dropped").await.unwrap());
        expiring.push(lock("expired").ttl(BRIEF).renew(false).await.unwrap());
        assert_eq!(others.holder(format!("past:inspected:{number}")).await.unwrap(), None);
    }
    wait_until_gone(store, &locks, "past:").await;
}

/// Calls for free keys, without a wait: none fails, and none stays.
async fn burst(locks: &LockManager, prefix: &str, calls: usize) {
    let mut tasks = JoinSet::new();
    for number in 0..calls {
        let request = locks.lock(format!("{prefix}{number}")).ttl(LONG);
        let request = if number % 4 == 0 { request.fenced() } else { request };
        tasks.spawn(async { request.await?.release().await });
    }
    let errors: Vec<_> = tasks.join_all().await.into_iter().filter_map(Result::err).collect();
    assert!(errors.is_empty(), "{} of {calls} calls failed: {}", errors.len(), errors[0]);
    assert_eq!(locks.list(prefix).await.unwrap(), []);
}

/// Drops waiting calls after some milliseconds: the lock is free afterwards.
async fn storm(locks: &LockManager, others: &LockManager, key: &str, (tasks, calls): (u64, u64)) {
    locks.lock(key).ttl(LONG).await.unwrap().release().await.unwrap();
    let mut all = JoinSet::new();
    for task in 0..tasks {
        let (locks, key) = (locks.clone(), key.to_owned());
        all.spawn(async move {
            for call in 0..calls {
                let request = locks.lock(&key).ttl(LONG).wait_forever();
                if let Ok(granted) = timeout(ms((task + call) % 14), request).await {
                    drop(granted.unwrap());
                }
            }
        });
    }
    all.join_all().await;
    others.lock(key).wait(SOON).await.unwrap().release().await.unwrap();
}

/// Begins `load` when the backstop of held leases is due, and checks that none of them is lost.
async fn beside_backstops(locks: &LockManager, load: impl Future<Output = ()>) {
    let take = |number| locks.lock(format!("backstop:{number}")).ttl(HELD_TTL).into_future();
    let held = try_join_all((0..HELD).map(take)).await.unwrap();
    // The backstop is due when 28 to 35 % of the ttl are left.
    sleep(held[0].remaining().saturating_sub(HELD_TTL * 35 / 100)).await;
    load.await;
    sleep(HELD_TTL / 2).await;
    for guard in held {
        assert!(!guard.is_lost(), "{guard:?}");
        guard.release().await.unwrap();
    }
}

/// Waits until no stored name contains `text`. Another lock is in use, since an idle manager does not clean up.
pub(super) async fn wait_until_gone(store: &dyn Fixture, locks: &LockManager, text: &str) {
    let began = Instant::now();
    loop {
        let mut left = store.stored().await;
        left.retain(|name| name.contains(text));
        if left.is_empty() {
            return;
        }
        assert!(began.elapsed() < SOON * 3, "{} are left, such as {}", left.len(), left[0]);
        locks.lock("in-use").wait(SOON).await.unwrap().release().await.unwrap();
        sleep(ms(500)).await;
    }
}
