//! Servers that lose held locks: after a crash, a synchronisation or an eviction.

use std::time::Instant;

use futures_util::future::join_all;
use harness::{Server, eventually, run};
use lock_runtime::{LockGuard, LossCause};
use redis::AsyncTypedCommands as _;
use redis::aio::MultiplexedConnection;
use tokio::time::{sleep, timeout};

use crate::support::{
    LONG, LONG_TTL, RENEWED_TTL, SHORTLY, connect_with_timeout, ms, occupy, pttl, setup, unprefixed,
};

/// Checks that the reply to a renewal reports the loss, and not the deadline of the lease.
async fn assert_loss_is_reported(guard: &LockGuard) {
    assert_eq!(timeout(SHORTLY * 2, guard.lost()).await, Ok(LossCause::Taken));
}

#[tokio::test]
async fn loses_locks_that_were_not_persisted_in_a_crash() {
    let settings = [
        ("appendonly no", "appendfsync no", false),
        ("appendonly yes", "appendfsync everysec", true),
        ("appendonly yes", "appendfsync always", true),
    ];
    join_all(settings.map(async |(appendonly, fsync, kept)| {
        let mut server = Server::builder().config(appendonly).config(fsync).start().await;
        let locks = connect_with_timeout(&server.url(), LONG).await; // `fsync` can take long
        let mut redis = server.connection().await;
        let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
        // The restart makes the manager renew `k` at once, so only another key shows what the outage has cost.
        occupy(&mut redis, "unrenewed", LONG).await;
        let token = redis.get("k").await.unwrap();
        let (before, began) = (pttl(&mut redis, "unrenewed").await, Instant::now());
        server.kill();
        sleep(ms(300)).await; // the time of the outage must count against the ttl
        server.restart().await;
        let mut redis = server.connection().await;
        let (away, after) = (began.elapsed(), pttl(&mut redis, "unrenewed").await);

        let other = unprefixed().timeout(LONG).connect(server.url()).await.unwrap();
        if kept {
            assert!(
                (1..=before - 300).contains(&after),
                "{after} ms after {away:?}, {before} before"
            );
            assert_eq!(redis.get("k").await.unwrap(), token, "{fsync}");
            assert!(other.lock("k").fenced().await.unwrap_err().is_busy());
            guard.run(sleep(RENEWED_TTL)).await.unwrap();
            assert_eq!(redis.get("k").await.unwrap(), token, "{fsync}");
            guard.release().await.unwrap();
        } else {
            assert_eq!(after, -2);
            let next = other.lock("k").fenced().await.unwrap();
            assert!(next.fence().unwrap() > guard.fence().unwrap());
            assert_loss_is_reported(&guard).await;
            next.release().await.unwrap();
        }
    }))
    .await;
}

#[tokio::test]
async fn reports_a_loss_at_once_when_the_server_is_back() {
    let (mut server, locks, _) = setup().await;
    let guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    server.restart().await;
    assert_loss_is_reported(&guard).await;
}

/// The replica's data does not help, because it copies its empty master.
#[tokio::test]
async fn loses_locks_on_a_replica_of_an_empty_master() {
    let mut master = Server::start().await;
    let follow = format!("replicaof 127.0.0.1 {}", master.port());
    let replica = Server::builder().config(&follow).start().await;
    let locks = unprefixed().connect(master.url()).await.unwrap();
    let (mut redis, mut copy) = (master.connection().await, replica.connection().await);
    redis.set("data", "v").await.unwrap();
    let guard = locks.lock("k").fenced().ttl(ms(8_000)).await.unwrap();
    let copied = async || copy.exists("data").await.unwrap() && copy.exists("k").await.unwrap();
    eventually("the replica has a copy", LONG, copied).await;

    master.restart().await;
    assert_loss_is_reported(&guard).await;
    let mut copy = replica.connection().await;
    eventually("the copy is empty", LONG, async || !copy.exists("data").await.unwrap()).await;
    master.kill();
    run(&mut copy, "REPLICAOF NO ONE").await;
    let next = unprefixed().connect(replica.url()).await.unwrap().lock("k").fenced().await.unwrap();
    assert!(next.fence().unwrap() > guard.fence().unwrap());
    next.release().await.unwrap();
}

async fn used_memory(redis: &mut MultiplexedConnection) -> u64 {
    let info: String = redis::cmd("INFO").arg("memory").query_async(redis).await.unwrap();
    let line = info.lines().find_map(|line| line.strip_prefix("used_memory:"));
    line.unwrap().parse().unwrap()
}

/// The reason to use `noeviction`: locks are evicted early, because they expire soon.
#[tokio::test]
async fn reports_an_evicted_lock_as_lost() {
    let policies = ["allkeys-lru", "volatile-lru", "volatile-ttl"];
    join_all(policies.map(async |policy| {
        let server = Server::builder().config(&format!("maxmemory-policy {policy}")).start().await;
        let locks = unprefixed().connect(server.url()).await.unwrap();
        let mut redis = server.connection().await;
        let room = used_memory(&mut redis).await + (4 << 20);
        run(&mut redis, &format!("CONFIG SET maxmemory {room}")).await;
        let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
        let (data, mut filled) = ("x".repeat(64 << 10), 0);
        while redis.exists("k").await.unwrap() {
            filled += 1;
            assert!(filled < 10_000, "{policy}: it is still there");
            let mut fill = redis::cmd("SET");
            fill.arg(format!("data:{filled}")).arg(&data).arg("PX").arg(600_000);
            fill.exec_async(&mut redis).await.unwrap();
        }

        assert_loss_is_reported(&guard).await;
        let next = locks.lock("k").fenced().await.unwrap();
        assert!(next.fence().unwrap() > guard.fence().unwrap(), "{policy}");
    }))
    .await;
}
