//! Many calls at once.

use futures_util::future::join_all;
use harness::{Cluster, Sentinels, Server, run};
use lock_runtime::{LockError, LockGuard, LockManager};
use redis::AsyncTypedCommands as _;
use tokio::task::JoinSet;

use crate::support::{
    Group, LONG_TTL, PATIENCE, RENEWED_TTL, count_keys, is_script, setup, unprefixed,
    wait_for_waiters, wait_until,
};

/// Takes and releases free locks without a wait, beside a lease that has to last.
async fn assert_survives(locks: &LockManager, servers: &[Server], calls: usize) {
    let held = locks.lock("held").ttl(RENEWED_TTL).await.unwrap();
    let call = |n| {
        let request = locks.lock(format!("k{n}")).ttl(LONG_TTL).into_future();
        async { request.await?.release().await }
    };
    let ends = (0..calls).map(call).collect::<JoinSet<_>>().join_all().await;
    let errors: Vec<_> = ends.into_iter().filter_map(Result::err).collect();
    assert!(errors.is_empty(), "{} calls failed: {}", errors.len(), errors[0]);
    held.release().await.unwrap();
    for server in servers {
        let mut redis = server.connection().await;
        wait_until("no lock is left", async || redis.keys("k*").await.unwrap().is_empty()).await;
    }
}

async fn assert_each_topology_survives(calls: usize) {
    let (sentinels, cluster, group) =
        tokio::join!(Sentinels::start("orders"), Cluster::start(), Group::start(3));
    for (url, servers, replicas) in [
        (group.url(), &group.servers[..], 0),
        (sentinels.url(), sentinels.servers(), 0),
        (sentinels.url(), sentinels.servers(), 2),
        (cluster.url(), cluster.nodes(), 0),
    ] {
        let locks = unprefixed().replicas(replicas).connect(url).await.unwrap();
        assert_survives(&locks, servers, calls).await;
    }
}

#[tokio::test]
async fn grants_a_burst_on_each_topology() {
    assert_each_topology_survives(300).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: keeps the machine busy"]
async fn nightly_grants_a_large_burst_on_each_topology() {
    assert_each_topology_survives(20_000).await;
}

#[tokio::test]
async fn releases_locks_together_with_a_result_for_each() {
    let (server, locks, mut redis) = setup().await;
    let guards = join_all((0..20).map(async |n| locks.lock(format!("k{n}")).await.unwrap())).await;
    let waiter = tokio::spawn(locks.lock("k5").wait(PATIENCE).into_future());
    wait_for_waiters(&mut redis, "k5", 1).await;
    for command in ["SET k7 other", "DEL k9", "LPUSH k9 job"] {
        run(&mut redis, command).await;
    }
    let log = server.log().without_renewals();
    for (n, end) in join_all(guards.into_iter().map(LockGuard::release)).await.iter().enumerate() {
        assert!(
            matches!((n, end), (7 | 9, Err(LockError::Lost { .. })) | (..7 | 8 | 10.., Ok(()))),
            "k{n}: {end:?}"
        );
    }
    log.settle().await;
    assert!(log.count(is_script) < 10, "{}", log.count(is_script));
    waiter.await.unwrap().unwrap().release().await.unwrap();
    assert_eq!(count_keys(&mut redis).await, 2);
}

#[tokio::test]
async fn releases_locks_together_after_a_flush_of_scripts() {
    let (_server, locks, mut redis) = setup().await;
    for _ in 0..3 {
        let guards =
            join_all((0..20).map(async |n| locks.lock(format!("k{n}")).await.unwrap())).await;
        run(&mut redis, "SCRIPT FLUSH").await;
        join_all(guards.into_iter().map(async |guard| guard.release().await.unwrap())).await;
        assert_eq!(count_keys(&mut redis).await, 0);
    }
}
