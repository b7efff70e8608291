//! Data of the application under the names of a lock's helper keys.

use harness::{Server, run};
use lock_runtime::{LockError, LockManager};
use redis::AsyncTypedCommands as _;
use redis::aio::MultiplexedConnection;

use crate::support::{FENCE_KEY, SHORTLY, is_acquire, ms, setup, wait_for_waiters};

/// A helper key of the lock `k`, and the commands with which an application fills it.
const NEIGHBOURS: [(&str, &[&str]); 7] = [
    ("{k}:queue", &["ZADD {k}:queue 1 first 2 second 3 third"]),
    ("{k}:queue", &["ZADD {k}:queue inf w1-job", "EXPIRE {k}:queue 60"]),
    ("{k}:queue", &["SET {k}:queue mine"]),
    ("{k}:waiting", &["HSET {k}:waiting alice 1"]),
    ("{k}:waiting", &["HSET {k}:waiting since 1700000000000", "EXPIRE {k}:waiting 3600"]),
    ("{k}:waiting", &["HSET {k}:waiting since monday others 2 turn bob", "EXPIRE {k}:waiting 40"]),
    ("{k}:waiting", &["RPUSH {k}:waiting mine"]),
];

/// Returns the value of a key, and when it expires.
async fn content(redis: &mut MultiplexedConnection, key: &str) -> (Vec<u8>, i64) {
    redis::pipe().cmd("DUMP").arg(key).cmd("PEXPIRETIME").arg(key).query_async(redis).await.unwrap()
}

/// Replaces a key, and returns its content.
async fn fill(redis: &mut MultiplexedConnection, key: &str, commands: &[&str]) -> (Vec<u8>, i64) {
    let mut transaction = redis::pipe();
    transaction.atomic().del(key);
    for command in commands {
        let (name, args) = command.split_once(' ').unwrap();
        transaction.cmd(name).arg(args.split(' ').collect::<Vec<_>>());
    }
    transaction.exec_async(redis).await.unwrap();
    content(redis, key).await
}

/// Takes the lock, finds it busy, waits for it, keeps it, and releases it by force.
async fn exercise(server: &Server, locks: &LockManager) {
    let guard = locks.lock("k").fenced().await.unwrap();
    assert!(locks.lock("k").wait(ms(20)).await.unwrap_err().is_busy());
    let log = server.log();
    let waiter = tokio::spawn(locks.lock("k").min_hold(SHORTLY * 4).wait(SHORTLY).into_future());
    log.wait_for(|entry| is_acquire(entry, "k"), SHORTLY).await;
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    let holder = locks.holder("k").await.unwrap().unwrap();
    assert!(locks.force_release("k", &holder.token).await.unwrap());
}

#[tokio::test]
async fn works_beside_foreign_helper_keys() {
    let (server, locks, mut redis) = setup().await;
    for (key, commands) in NEIGHBOURS {
        let before = fill(&mut redis, key, commands).await;
        exercise(&server, &locks).await;
        assert_eq!(content(&mut redis, key).await, before, "{commands:?}");
        assert_eq!(redis.del(&["k", "{k}:queue", "{k}:waiting"]).await.unwrap(), 1, "{commands:?}");
    }
}

#[tokio::test]
async fn frees_the_lock_when_its_queue_is_overwritten() {
    let (_server, locks, mut redis) = setup().await;
    for (key, commands) in NEIGHBOURS {
        let guard = locks.lock("k").await.unwrap();
        let waiter = tokio::spawn(locks.lock("k").ttl(ms(1_500)).wait(SHORTLY).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        let before = fill(&mut redis, key, commands).await;
        guard.release().await.unwrap();
        waiter.await.unwrap().unwrap().release().await.unwrap();
        assert_eq!(content(&mut redis, key).await, before, "{commands:?}");
        assert_eq!(redis.del(&["k", "{k}:queue", "{k}:waiting"]).await.unwrap(), 1, "{commands:?}");
    }
}

#[tokio::test]
async fn keeps_a_negative_number_in_the_key_of_a_counter() {
    let (_server, locks, mut redis) = setup().await;
    run(&mut redis, &format!("SET {FENCE_KEY} -5")).await;
    let error = locks.lock("k").fenced().await.unwrap_err();
    assert!(error.to_string().contains(FENCE_KEY), "{error}");
    assert_eq!(redis.get_int(FENCE_KEY).await.unwrap(), Some(-5));
}

#[tokio::test]
async fn refuses_a_lock_with_the_name_of_a_counter() {
    let (_server, locks, _) = setup().await;
    let error = locks.lock(FENCE_KEY).await.unwrap_err();
    assert!(matches!(error, LockError::InvalidKey { .. }), "{error}");
    for name in ["", ":{k}", ":{025578}", ":{25578}:a", ":durable-since"] {
        let guard = locks.lock(format!("lock-runtime:fence{name}")).fenced().await.unwrap();
        guard.release().await.unwrap();
    }
}
