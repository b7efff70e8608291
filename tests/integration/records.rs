//! The records of `once` on Redis.

use std::time::Duration;

use harness::{Server, run};
use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;

use crate::support::{
    SOON, connect_restricted, permissions, pttl, requests, setup, wait_for_waiters,
    wait_until_absent,
};

/// The record of the lock `k`.
const RECORD: &str = "lock-runtime:done:{25578}:k";
const KEEP: Duration = Duration::from_secs(400 * 24 * 60 * 60);

#[tokio::test]
async fn first_call_takes_four_requests_and_a_duplicate_three() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let guard = locks.lock("k").once(KEEP).await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
    assert_eq!(requests(&log, "k").await, 4);
    assert!(locks.lock("k").once(KEEP).await.unwrap_err().is_done());
    assert_eq!(requests(&log, "k").await, 4 + 3);

    let _plain = locks.lock("k").await.unwrap();
    assert!(locks.lock("k").once(KEEP).await.unwrap_err().is_done());
    assert_eq!(requests(&log, "k").await, 4 + 3 + 1 + 3);
    let left = Duration::from_millis(pttl(&mut redis, RECORD).await.unsigned_abs());
    assert!(left.abs_diff(KEEP) < SOON * 12, "{left:?}");
}

#[tokio::test]
async fn full_server_records_before_it_hands_over() {
    let (_server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").once(KEEP).await.unwrap();
    let duplicate = tokio::spawn(locks.lock("k").once(KEEP).wait(SOON).into_future());
    wait_for_waiters(&mut redis, "k", 1).await;
    run(&mut redis, "CONFIG SET maxmemory 1").await;
    guard.mark_done();
    guard.release().await.unwrap();
    assert!(duplicate.await.unwrap().unwrap_err().is_done());
}

#[tokio::test]
async fn needs_the_permission_of_the_guide() {
    let server = Server::start().await;
    let locks = connect_restricted(&server, "").await;
    let error = locks.lock("order:1").once(KEEP).await.unwrap_err();
    assert!(error.to_string().contains("NOPERM"), "{error}");

    let locks = connect_restricted(&server, &permissions("or forget a record:")).await;
    let guard = locks.lock("order:2").once(KEEP).await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
    assert!(locks.forget("order:2").await.unwrap());
    assert_eq!(locks.record("order:2").await.unwrap(), None);
}

#[tokio::test]
async fn records_and_members_wait_for_the_replicas() {
    let master = Server::start().await;
    let replica =
        Server::builder().config(&format!("replicaof 127.0.0.1 {}", master.port())).start().await;
    master.wait_for_replicas(1).await;
    let locks = LockManager::builder().replicas(1).connect(master.url()).await.unwrap();
    let mut redis = master.connection().await;
    let guard = locks.lock("k").once(KEEP).await.unwrap();

    replica.pause();
    let error = locks.lock("other").shared().await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    guard.mark_done();
    assert!(guard.release().await.unwrap_err().is_unavailable());
    assert!(redis.exists("k").await.unwrap());

    replica.resume();
    wait_until_absent(&mut redis, "k", SOON * 2).await;
    assert!(replica.connection().await.exists(RECORD).await.unwrap());
}
