//! Keys in all slots, renewals, URLs.

use std::time::Instant;

use futures_util::future::{join_all, try_join_all};
use harness::{Cluster, Server};
use lock_runtime::{LockGuard, LockManager};
use tokio::time::sleep;

use crate::support::{PATIENCE, RENEWED_TTL, connect, ms, take_turn, unprefixed, wait_until};

#[tokio::test]
async fn locks_and_hands_over_keys_of_all_slots() {
    let cluster = Cluster::start().await;
    let locks = connect(cluster.url()).await;
    let odd = ["a}b", "}{", "{}", "order:{42}:x", "{a}", "a", "a{b", "a{}b{c}d"].map(String::from);
    let keys: Vec<String> = (0..40).map(|n| format!("order:{n}")).chain(odd).collect();
    join_all(keys.iter().map(async |key| {
        let guard = locks.lock(key).fenced().await.unwrap();
        assert!(locks.lock(key).fenced().await.unwrap_err().is_busy());
        let next = tokio::spawn(locks.lock(key).fenced().wait(PATIENCE).into_future());
        let fence = guard.fence().unwrap();
        tokio::task::yield_now().await;
        guard.release().await.unwrap();
        let next = next.await.unwrap().unwrap();
        assert!(next.fence().unwrap() > fence);
        next.release().await.unwrap();
    }))
    .await;
    let mut left = 0;
    for node in 0..3 {
        let keys: Vec<String> = cluster.query(node, "KEYS *").await;
        left += keys.iter().filter(|key| !key.contains("fence")).count();
    }
    assert_eq!(left, 0);
}

/// Takes locks with a short ttl on all nodes but one.
async fn take_elsewhere(locks: &LockManager, cluster: &Cluster, node: usize) -> Vec<LockGuard> {
    let requests = (0..30).map(|n| locks.lock(format!("other:{n}")).ttl(RENEWED_TTL).into_future());
    let mut guards = try_join_all(requests).await.unwrap();
    let own: Vec<String> = cluster.query(node, "KEYS other:*").await;
    guards.retain(|guard| !own.contains(&guard.key().to_string()));
    assert!(guards.len() > 10);
    guards
}

/// Renewals on other nodes do not wait for a node that does not reply.
#[tokio::test]
async fn renews_on_other_nodes_while_one_is_paused() {
    let cluster = Cluster::start_with(|server| server.config("cluster-node-timeout 60000")).await;
    let locks = connect(cluster.url()).await;
    let stopped = cluster.owner("k").await;
    let guards = take_elsewhere(&locks, &cluster, stopped).await;
    let held = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
    cluster.nodes()[stopped].pause();
    held.lost().await;
    sleep(RENEWED_TTL).await; // for another ttl
    assert!(guards.iter().all(|guard| !guard.is_lost()));
    cluster.nodes()[stopped].resume();
}

/// The slot map is refreshed while a node does not reply, and that node has two names.
#[tokio::test]
async fn renews_on_other_nodes_while_a_seed_is_paused() {
    let cluster = Cluster::start_with(|server| server.config("cluster-node-timeout 60000")).await;
    let stopped = cluster.owner("k").await;
    let url = format!("redis-cluster://localhost:{}", cluster.nodes()[stopped].port());
    // A renewal that waits for one timeout is too late.
    let locks = unprefixed().timeout(ms(3_000)).connect(url).await.unwrap();
    let guards = take_elsewhere(&locks, &cluster, stopped).await;
    cluster.nodes()[stopped].pause();
    let began = Instant::now();
    while began.elapsed() < RENEWED_TTL * 2 {
        assert!(locks.lock("k").await.unwrap_err().is_unavailable());
    }
    let lost = guards.iter().filter(|guard| guard.is_lost()).count();
    assert_eq!(lost, 0, "{lost} of {} leases were lost", guards.len());
    cluster.nodes()[stopped].resume();
}

/// Redis writes an IPv6 address without brackets, so it may begin with a colon, like an address without a host.
#[tokio::test]
async fn reaches_a_node_that_announces_an_ipv6_address() {
    let node = Server::builder().config("cluster-enabled yes");
    let node = node.config("cluster-announce-ip ::ffff:127.0.0.1").start().await;
    let mut redis = node.connection().await;
    let slots: Vec<u16> = (0..16_384).collect();
    redis::cmd("CLUSTER").arg("ADDSLOTS").arg(slots).exec_async(&mut redis).await.unwrap();
    wait_until("the cluster is up", async || {
        let info: String = redis::cmd("CLUSTER").arg("INFO").query_async(&mut redis).await.unwrap();
        info.contains("cluster_state:ok")
    })
    .await;
    take_turn(connect(format!("redis-cluster://{}", node.addr())).await.lock("k")).await;
}
