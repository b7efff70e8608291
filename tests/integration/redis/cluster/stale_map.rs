//! A manager that has missed a change of the cluster.

use harness::Cluster;
use lock_runtime::LockManager;

use super::setup;
use crate::support::{LONG_TTL, connect, ms, take_turn, wait_until};

async fn listed(locks: &LockManager) -> Vec<String> {
    locks.list("").await.unwrap().iter().map(|(key, _)| key.to_string()).collect()
}

#[tokio::test]
async fn lists_only_locks_after_a_planned_failover() {
    let cluster = Cluster::start().await;
    let (holder, observer) = (connect(cluster.url()).await, connect(cluster.url()).await);
    let _guard = holder.lock("k").ttl(LONG_TTL).await.unwrap();
    let owner = cluster.owner("k").await;
    cluster.run(owner, "SET {k}:session private EX 600").await;
    cluster.run(owner, "HSET {k}:profile name alice").await;
    cluster.fail_over(owner + 3, "").await;
    assert_eq!(listed(&observer).await, ["k"]);
}

#[tokio::test]
async fn lists_only_locks_while_a_slot_is_moved() {
    let (cluster, locks, from) = setup().await;
    let _guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    cluster.run(from, "SET {k}:session private EX 600").await;
    let job = locks.lock("{k}:job").once(ms(600_000)).await.unwrap();
    job.mark_done();
    job.release().await.unwrap();
    cluster.begin_move("k", from, (from + 1) % 3).await;
    cluster.move_keys("k", from, (from + 1) % 3).await;
    assert_eq!(listed(&locks).await, ["k"]);
    assert_eq!(locks.records("").await.unwrap().len(), 1);
}

#[tokio::test]
async fn finds_the_successor_of_a_dead_master_without_a_wait() {
    let (cluster, locks, owner) = setup().await;
    cluster.fail_over(owner + 3, "").await;
    let successor = format!(":{}@", cluster.nodes()[owner + 3].port());
    for node in 0..6 {
        wait_until("the node knows the successor", async || {
            let nodes: String = cluster.query(node, "CLUSTER NODES").await;
            nodes.lines().any(|line| line.contains(&successor) && line.contains("master"))
        })
        .await;
    }
    cluster.nodes()[owner].kill();
    take_turn(locks.lock("k")).await;
}
