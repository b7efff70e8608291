//! A manager that has missed a change of the cluster.

use harness::{Cluster, eventually, run};
use lock_runtime::LockManager;

use crate::support::{SOON, ms, shorten, wait_until_renewed_early};

async fn listed(locks: &LockManager) -> Vec<String> {
    locks.list("").await.unwrap().iter().map(|(key, _)| key.to_string()).collect()
}

#[tokio::test]
async fn lists_only_locks_after_a_planned_failover() {
    let cluster = Cluster::start().await;
    let (holder, observer) =
        tokio::try_join!(LockManager::connect(cluster.url()), LockManager::connect(cluster.url()))
            .unwrap();
    let _guard = holder.lock("k").ttl(ms(60_000)).await.unwrap();
    let owner = cluster.owner("k").await;
    cluster.run(owner, "SET {k}:session private EX 600").await;
    cluster.run(owner, "HSET {k}:profile name alice").await;
    cluster.fail_over(owner + 3, "").await;
    assert_eq!(listed(&observer).await, ["k"]);
}

#[tokio::test]
async fn lists_only_locks_while_a_slot_is_moved() {
    let cluster = Cluster::start().await;
    let locks = LockManager::connect(cluster.url()).await.unwrap();
    let _guard = locks.lock("k").ttl(ms(60_000)).await.unwrap();
    let from = cluster.owner("k").await;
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
async fn renews_at_once_after_a_failover_that_keeps_connections() {
    let cluster = Cluster::start().await;
    let locks = LockManager::connect(cluster.url()).await.unwrap();
    let _guard = locks.lock("k").ttl(ms(60_000)).await.unwrap();
    let owner = cluster.owner("k").await;
    let mut master = cluster.nodes()[owner].connection().await;
    shorten(&mut master, "k").await;
    run(&mut master, "WAIT 1 5000").await;
    cluster.fail_over(owner + 3, "").await;
    wait_until_renewed_early(&mut cluster.nodes()[owner + 3].connection().await, "k").await;
}

#[tokio::test]
async fn finds_the_successor_of_a_dead_master_without_a_wait() {
    let cluster = Cluster::start().await;
    let locks = LockManager::connect(cluster.url()).await.unwrap();
    let owner = cluster.owner("k").await;
    cluster.fail_over(owner + 3, "").await;
    let successor = format!(":{}@", cluster.nodes()[owner + 3].port());
    for node in 0..6 {
        eventually("the node knows the successor", SOON * 2, async || {
            let nodes: String = cluster.query(node, "CLUSTER NODES").await;
            nodes.lines().any(|line| line.contains(&successor) && line.contains("master"))
        })
        .await;
    }
    cluster.nodes()[owner].kill();
    locks.lock("k").await.unwrap().release().await.unwrap();
}
