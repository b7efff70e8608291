//! Many calls, and what they leave in the store.

use std::time::Duration;

use lock_runtime::{LockGuard, LockManager};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::Fixture;
use crate::steps::{BRIEF, SHORT, SOON, ms};

/// The ttl of the many calls: a lock that they leave behind outlasts the test.
const LONG: Duration = ms(100_000);

/// More calls at once than PostgreSQL (256), etcd (128) and ZooKeeper (64) have requests in flight.
pub async fn serves_a_burst(store: &dyn Fixture) {
    burst(store, "burst:", 300, SHORT).await;
}

/// More than Redis has in flight (2,048), and with less time for a renewal.
pub async fn nightly_serves_a_large_burst(store: &dyn Fixture) {
    burst(store, "large-burst:", 10_000, SHORT / 2).await;
}

/// More dropped calls for one key than a manager has background releases in flight (256).
pub async fn survives_a_storm_of_dropped_calls(store: &dyn Fixture) {
    storm(store, "storm:", (40, 8), SHORT).await;
}

/// Forty thousand of them, and with less time for a renewal.
pub async fn nightly_survives_a_long_storm(store: &dyn Fixture) {
    storm(store, "long-storm:", (80, 500), SHORT / 2).await;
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

/// Calls for free keys, without a wait: none fails, none stays, and no held lease is lost.
async fn burst(store: &dyn Fixture, prefix: &str, calls: usize, held_ttl: Duration) {
    let locks = store.connect().await;
    let held = hold_until_renewals_begin(&locks, prefix, held_ttl).await;
    let mut tasks = JoinSet::new();
    for number in 0..calls {
        let request = locks.lock(format!("{prefix}{number}")).ttl(LONG);
        let request = if number % 4 == 0 { request.fenced() } else { request };
        tasks.spawn(async { request.await?.release().await });
    }
    let errors: Vec<_> = tasks.join_all().await.into_iter().filter_map(Result::err).collect();
    assert!(errors.is_empty(), "{} of {calls} calls failed: {}", errors.len(), errors[0]);
    release_after_renewal(held, held_ttl).await;
    assert_eq!(locks.list(prefix).await.unwrap(), []);
}

/// Drops waiting calls after some milliseconds: the lock is free afterwards, and no held lease is lost.
async fn storm(store: &dyn Fixture, prefix: &str, (tasks, calls): (u64, u64), held_ttl: Duration) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let key = format!("{prefix}hot");
    locks.lock(&key).ttl(LONG).await.unwrap().release().await.unwrap();
    let held = hold_until_renewals_begin(&locks, prefix, held_ttl).await;
    let mut all = JoinSet::new();
    for task in 0..tasks {
        let (locks, key) = (locks.clone(), key.clone());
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
    others.lock(&key).wait(SOON).await.unwrap().release().await.unwrap();
    release_after_renewal(held, held_ttl).await;
    wait_until_gone(store, &locks, &key).await;
}

async fn hold_until_renewals_begin(
    locks: &LockManager,
    prefix: &str,
    ttl: Duration,
) -> Vec<LockGuard> {
    let mut held = Vec::new();
    for number in 0..10 {
        held.push(locks.lock(format!("{prefix}held:{number}")).ttl(ttl).await.unwrap());
    }
    // A renewal is due when 28 to 35 % of the ttl are left.
    sleep(held[0].remaining().saturating_sub(ttl * 35 / 100)).await;
    held
}

async fn release_after_renewal(held: Vec<LockGuard>, ttl: Duration) {
    sleep(ttl / 2).await;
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
