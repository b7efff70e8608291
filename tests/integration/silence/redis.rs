//! A silent sentinel, replica or master. The timeout is so long that a call that waits for the server does not end.

use std::collections::BTreeSet;

use harness::{Cluster, Proxy, Sentinels, Server, eventually, run};
use redis::AsyncTypedCommands as _;
use tokio::time::{sleep, timeout};

use super::{OtherRuntime, call};
use crate::support::{LONG_TTL, PATIENCE, ms, unprefixed};

/// Starts sentinels that begin no failover just because the machine is busy.
async fn start_sentinels() -> Sentinels {
    let all = Sentinels::start("silence").await;
    for sentinel in all.sentinels() {
        let patience = "SENTINEL SET silence down-after-milliseconds 3000";
        run(&mut sentinel.connection().await, patience).await;
    }
    all
}

#[tokio::test]
async fn serves_calls_beside_a_silent_sentinel_and_replica() {
    let all = start_sentinels().await;
    let locks = unprefixed().timeout(LONG_TTL).replicas(1).connect(all.url()).await.unwrap();
    call(&locks, "warm").await.unwrap();
    all.sentinels()[0].pause();
    all.servers()[2].pause();
    // A new runtime has to ask the sentinels for the master.
    timeout(PATIENCE, OtherRuntime::new().call(&locks, "k")).await.unwrap();
}

#[tokio::test]
async fn stops_connecting_to_a_master_that_sentinels_replace() {
    let all = start_sentinels().await;
    let locks = unprefixed().timeout(LONG_TTL).connect(all.url()).await.unwrap();
    call(&locks, "warm").await.unwrap();
    let (master, runtime) = (all.master().await, OtherRuntime::new());
    master.pause();
    let called = runtime.call(&locks, "k");
    all.wait_until_replaced(master.port()).await;
    timeout(PATIENCE, called).await.expect("the call has gone to the new master");
}

#[tokio::test]
async fn stops_connecting_to_a_master_that_a_cluster_replaces() {
    let cluster = Cluster::start().await;
    let locks = unprefixed().timeout(LONG_TTL).connect(cluster.url()).await.unwrap();
    call(&locks, "k").await.unwrap();
    cluster.wait_until_healthy().await;
    let (master, runtime) = (cluster.owner("k").await, OtherRuntime::new());
    cluster.nodes()[master].pause();
    let called = runtime.call(&locks, "k");
    let is_replaced = async || cluster.owner("k").await != master;
    eventually("the replica has taken over", PATIENCE, is_replaced).await;
    timeout(PATIENCE, called).await.expect("the call has gone to the new master");
}

#[tokio::test]
async fn moves_all_waiters_away_from_a_silent_connection() {
    /// So many that the last ones poll only every five seconds.
    const WAITERS: usize = 120;
    let server = Server::start().await;
    let (proxy, mut redis) = (Proxy::start(server.addr()), server.connection().await);
    let locks = unprefixed().connect(proxy.url()).await.unwrap();
    let _held = locks.lock("held").ttl(LONG_TTL).await.unwrap();
    for _ in 0..WAITERS {
        tokio::spawn(locks.lock("held").ttl(LONG_TTL).wait_forever().into_future());
    }
    let have_joined = async || redis.zcard("{held}:queue").await.unwrap() == WAITERS;
    eventually("all waiters have joined", PATIENCE, have_joined).await;

    let log = server.log();
    proxy.forget_connections();
    call(&locks, "finds-out").await.unwrap();
    // The polls are spread over a tenth of their interval. Their timers are on this runtime, so they fire before this
    // one.
    sleep(ms(1_000)).await;
    call(&locks, "follows-the-polls").await.unwrap();
    log.settle().await;
    let polls = log.entries().into_iter().filter(|entry| !entry.from_script() && entry.has("held"));
    let tokens: BTreeSet<_> =
        polls.flat_map(|entry| entry.args).filter(|arg| arg.starts_with("w1")).collect();
    assert!(tokens.len() >= WAITERS, "only {} waiters have polled", tokens.len());
}
