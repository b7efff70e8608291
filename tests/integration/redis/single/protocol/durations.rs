//! Durations in the requests to the server.

use std::time::Duration;

use harness::{CommandLog, Entry};
use lock_runtime::{LockError, LockManager, redis_lock};

use crate::support::{LONG, setup};

/// Defines a locked function with the ttl as written.
macro_rules! held_for {
    ($name:ident, $ttl:expr) => {
        #[redis_lock(key = "<key>", ttl = $ttl, manager = locks)]
        async fn $name(locks: &LockManager, key: &str, body: impl Future) -> Result<(), LockError> {
            body.await;
            Ok(())
        }
    };
}

held_for!(for_30_s, "30s");
held_for!(for_90_s, "1m30s");
held_for!(for_24_h, "24h");
held_for!(for_4_s, "4s");
held_for!(for_4500_ms, "4500ms");
held_for!(for_an_expression, Duration::from_micros(4_234_400));

fn is_renewal(entry: &Entry, key: &str) -> bool {
    entry.is("PEXPIRE") && entry.has(key)
}

/// Returns the ttls in the acquires and renewals of `key`.
async fn ttls(log: &CommandLog, key: &str) -> Vec<String> {
    log.settle().await;
    let commands = log.commands_on(key);
    let acquires = commands.iter().filter(|entry| entry.is("SET"));
    let acquires = acquires.map(|entry| {
        assert_eq!(entry.args[3..5], ["NX", "PX"]);
        entry.args[5].clone()
    });
    let renewals = commands.iter().filter(|entry| is_renewal(entry, key));
    acquires.chain(renewals.map(|entry| entry.args[2].clone())).collect()
}

#[tokio::test]
async fn sends_seconds_minutes_and_hours_in_milliseconds() {
    let (server, locks, _) = setup().await;
    let log = server.log().without_renewals();
    for_30_s(&locks, "30s", async {}).await.unwrap();
    assert_eq!(ttls(&log, "30s").await, ["30000"]);
    for_90_s(&locks, "1m30s", async {}).await.unwrap();
    assert_eq!(ttls(&log, "1m30s").await, ["90000"]);
    for_24_h(&locks, "24h", async {}).await.unwrap();
    assert_eq!(ttls(&log, "24h").await, ["86400000"]);
    let guard = locks.lock("api").ttl(Duration::from_secs(30)).await.unwrap();
    guard.release().await.unwrap();
    assert_eq!(ttls(&log, "api").await, ["30000"]);
    let guard = locks.lock("default").await.unwrap();
    guard.release().await.unwrap();
    assert_eq!(ttls(&log, "default").await, ["30000"]);
}

#[tokio::test]
async fn sends_the_same_ttl_in_whole_milliseconds_with_renewals() {
    let (server, locks, _) = setup().await;
    let log = server.log();
    let renewal = |key| log.wait_for(move |entry| is_renewal(entry, key), LONG);
    tokio::try_join!(
        for_4_s(&locks, "a", renewal("a")),
        for_4500_ms(&locks, "b", renewal("b")),
        for_an_expression(&locks, "c", renewal("c")),
    )
    .unwrap();
    for (key, lifetime) in [("a", "4000"), ("b", "4500"), ("c", "4235")] {
        let ttls = ttls(&log, key).await;
        assert!(ttls.len() >= 2, "{ttls:?}");
        assert!(ttls.iter().all(|other| other == lifetime), "{ttls:?}");
    }
}
