//! The records of `once` on Redis.

use std::time::Duration;

use harness::{Server, run};
use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;

use crate::support::{
    PATIENCE, SHORTLY, assert_fails, connect_restricted, permissions, pttl, requests, setup,
    unprefixed, wait_for_waiters, wait_until_absent,
};

/// The record of the lock `k`.
const RECORD: &str = "lock-runtime:done:{25578}:k";
const KEEP: Duration = Duration::from_secs(400 * 24 * 60 * 60);

async fn finish(locks: &LockManager, key: &str, result: &str) {
    let guard = locks.lock(key).once(KEEP).replay().await.unwrap();
    guard.mark_done_with(result);
    guard.release().await.unwrap();
}

#[tokio::test]
async fn first_call_takes_five_requests_and_a_duplicate_one() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log().without_renewals();
    finish(&locks, "warm", "").await; // the server learns the scripts

    let guard = locks.lock("k").once(KEEP).fenced().await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
    assert_eq!(requests(&log, "k").await, 5);
    assert!(locks.lock("k").once(KEEP).await.unwrap_err().is_done());
    assert!(locks.lock("k").once(KEEP).replay().await.unwrap_err().is_done());
    assert_eq!(requests(&log, "k").await, 5 + 2);
    let left = Duration::from_millis(pttl(&mut redis, RECORD).await.unsigned_abs());
    assert!(left.abs_diff(KEEP) < SHORTLY * 12, "{left:?}");
}

#[tokio::test]
async fn full_server_records_before_it_hands_over() {
    let (_server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").once(KEEP).await.unwrap();
    let with_value = locks.lock("v").once(KEEP).replay().await.unwrap();
    let duplicate = tokio::spawn(locks.lock("k").once(KEEP).wait(PATIENCE).into_future());
    wait_for_waiters(&mut redis, "k", 1).await;
    run(&mut redis, "CONFIG SET maxmemory 1").await;
    guard.mark_done();
    guard.release().await.unwrap();
    assert!(duplicate.await.unwrap().unwrap_err().is_done());

    with_value.mark_done_with(&7);
    with_value.release().await.unwrap();
    assert_eq!(locks.lock("v").once(KEEP).replay().await.unwrap_err().replayed(), Some(7));
}

#[tokio::test]
async fn needs_the_permission_of_the_guide() {
    let server = Server::start().await;
    let locks = connect_restricted(&server, "").await;
    assert_fails(locks.lock("order:1").once(KEEP).await, "NOPERM");

    let locks = connect_restricted(&server, &permissions("or forget records:")).await;
    let guard = locks.lock("order:2").once(KEEP).await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
    assert!(locks.forget("order:2").await.unwrap());
    assert_eq!(locks.record("order:2").await.unwrap(), None);
}

#[tokio::test]
async fn values_need_a_permission_of_their_own() {
    let (server, owner, mut redis) = setup().await;
    finish(&owner, "order:1", "secret").await;
    let for_records = permissions("or forget records:");
    let locks = connect_restricted(&server, &for_records).await;
    assert_fails(locks.lock("order:2").once(KEEP).replay().wait_forever().await, "NOPERM");
    assert!(locks.record_value("order:1").await.is_err());
    assert!(locks.forget("order:1").await.unwrap());

    let both = format!("{for_records} {}", permissions("their values:"));
    let locks = connect_restricted(&server, &both).await;
    finish(&locks, "order:1", "new").await;
    assert!(locks.forget("order:1").await.unwrap());
    assert_eq!(redis.keys("*order:1").await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn records_the_work_if_its_value_is_refused() {
    let server = Server::start().await;
    let read_only = format!("{} %R~lock-runtime:value:*", permissions("or forget records:"));
    let locks = connect_restricted(&server, &read_only.replace("%R", "")).await;
    let guard = locks.lock("order:1").once(KEEP).replay().await.unwrap();
    connect_restricted(&server, &read_only).await;
    guard.mark_done_with("receipt");
    guard.release().await.unwrap();
    assert!(locks.lock("order:1").once(KEEP).await.unwrap_err().is_done());
}

#[tokio::test]
async fn sends_one_waiter_to_the_record() {
    let (server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").once(KEEP).replay().await.unwrap();
    let request = || locks.lock("k").once(KEEP).replay().wait_forever().into_future();
    let duplicates: Vec<_> = (0..50).map(|_| tokio::spawn(request())).collect();
    wait_for_waiters(&mut redis, "k", 50).await;
    let log = server.log();
    guard.mark_done_with(&7);
    guard.release().await.unwrap();
    for duplicate in duplicates {
        assert_eq!(duplicate.await.unwrap().unwrap_err().replayed(), Some(7));
    }
    log.settle().await;
    assert_eq!(log.count(|entry| entry.is("PTTL") && entry.has(RECORD)), 1);
}

#[tokio::test]
async fn records_and_members_wait_for_the_replicas() {
    let master = Server::start().await;
    let replica =
        Server::builder().config(&format!("replicaof 127.0.0.1 {}", master.port())).start().await;
    master.wait_for_replicas(1).await;
    let locks = unprefixed().replicas(1).connect(master.url()).await.unwrap();
    let mut redis = master.connection().await;
    let guard = locks.lock("k").once(KEEP).await.unwrap();

    replica.pause();
    let error = locks.lock("other").shared().await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    guard.mark_done();
    assert!(guard.release().await.unwrap_err().is_unavailable());
    assert!(redis.exists("k").await.unwrap());

    replica.resume();
    wait_until_absent(&mut redis, "k", PATIENCE).await;
    assert!(replica.connection().await.exists(RECORD).await.unwrap());
}
