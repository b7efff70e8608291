//! Fences grow when their counter goes back, and above the single counter of earlier releases.

use harness::{Server, run};
use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;

use crate::support::{FENCE_KEY, SHORTLY, setup, unprefixed, wait_for_waiters};

const LEGACY: &str = "lock-runtime:fence";
/// Far ahead of the clock.
const AHEAD: u64 = 1 << 52;

async fn fence(locks: &LockManager) -> u64 {
    let guard = locks.lock("k").fenced().wait(SHORTLY).await.unwrap();
    let fence = guard.fence().unwrap().get();
    guard.release().await.unwrap();
    fence
}

/// As behind a proxy whose server restarts from a snapshot.
#[tokio::test]
async fn grows_fences_when_the_counter_goes_back() {
    let (_server, locks, mut redis) = setup().await;
    let (saved, last) = (fence(&locks).await, fence(&locks).await);
    redis.set(FENCE_KEY, saved).await.unwrap();
    assert!(fence(&locks).await > last);
}

#[tokio::test]
async fn continues_above_the_legacy_counter() {
    let server = Server::start().await;
    let mut redis = server.connection().await;
    redis.set(LEGACY, AHEAD).await.unwrap();
    let locks = unprefixed().connect(server.url()).await.unwrap();
    assert_eq!([fence(&locks).await, fence(&locks).await], [AHEAD + 1, AHEAD + 2]);
    assert_eq!(redis.get(LEGACY).await.unwrap(), Some(AHEAD.to_string()));
}

/// The holder has had no reason to read the counter.
#[tokio::test]
async fn continues_above_the_legacy_counter_in_a_hand_over() {
    let server = Server::start().await;
    let mut redis = server.connection().await;
    redis.set(LEGACY, AHEAD).await.unwrap();
    let holder = unprefixed().connect(server.url()).await.unwrap();
    let waiter = unprefixed().connect(server.url()).await.unwrap();
    let guard = holder.lock("k").await.unwrap();
    let handed_over = tokio::spawn(async move { fence(&waiter).await });
    wait_for_waiters(&mut redis, "k", 1).await;
    guard.release().await.unwrap();
    assert_eq!(handed_over.await.unwrap(), AHEAD + 1);
}

#[tokio::test]
async fn ignores_a_legacy_counter_that_is_foreign_or_forbidden() {
    let server = Server::start().await;
    let mut redis = server.connection().await;
    for (content, keys) in [
        (format!("RPUSH {LEGACY} mine"), "~*"),
        (format!("SET {LEGACY} mine"), "~*"),
        (format!("SET {LEGACY} {}", u64::MAX), "~*"),
        (format!("SET {LEGACY} {AHEAD}"), "~k ~{k}:* ~lock-runtime:fence:*"),
    ] {
        run(&mut redis, &content).await;
        run(&mut redis, &format!("ACL SETUSER app reset on >pass {keys} &* +@all")).await;
        let locks = unprefixed().connect(server.url_as("app", "pass")).await.unwrap();
        assert!(fence(&locks).await < AHEAD, "{content}");
    }
}
