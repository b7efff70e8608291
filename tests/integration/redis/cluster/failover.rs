//! Failover of a master to its replica.

use futures_util::future::join_all;
use harness::{Cluster, ServerBuilder, run};
use lock_runtime::LossCause;
use tokio::time::{sleep, timeout};

use super::setup;
use crate::support::{
    LONG_TTL, PATIENCE, acquire_after_failover, draw_fence, ms, shorten, take_turn, unprefixed,
    wait_until, wait_until_renewed_early, wait_until_watched,
};

#[tokio::test]
async fn follows_the_replica_of_a_killed_master() {
    let (cluster, locks, owner) = setup().await;
    let fence = draw_fence(locks.lock("k")).await;
    cluster.nodes()[owner].kill();
    let others = ["a", "b", "c", "d", "e", "f"].map(async |key| {
        acquire_after_failover(&locks, key, LONG_TTL).await.release().await.unwrap();
    });
    let (guard, _) = tokio::join!(acquire_after_failover(&locks, "k", LONG_TTL), join_all(others));
    assert!(guard.fence().unwrap() > fence);
    guard.release().await.unwrap();
}

/// Until then, another client could take the lock if the replica lacked it.
#[tokio::test]
async fn renews_at_once_on_the_replica_of_a_killed_master() {
    let (cluster, locks, owner) = setup().await;
    let guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    let mut master = cluster.nodes()[owner].connection().await;
    shorten(&mut master, "k").await;
    run(&mut master, "WAIT 1 5000").await;
    cluster.nodes()[owner].kill();
    let is_promoted = async || {
        let role: String = cluster.query(owner + 3, "INFO replication").await;
        role.contains("role:master")
    };
    wait_until("the replica is promoted", is_promoted).await;
    wait_until_renewed_early(&mut cluster.nodes()[owner + 3].connection().await, "k").await;
    guard.release().await.unwrap();
}

/// Another master is down, and no replica can take over for either.
#[tokio::test]
async fn reports_a_loss_at_once_while_part_of_a_cluster_is_down() {
    let settings = |server: ServerBuilder| server.config("cluster-require-full-coverage no");
    let mut cluster = Cluster::start_with(settings).await;
    let locks = unprefixed().connect(cluster.url()).await.unwrap();
    let guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    let owner = cluster.owner("k").await;
    let other = (owner + 1) % 3;
    wait_until_watched(&cluster.nodes()[owner]).await;
    for node in [owner + 3, other + 3, other] {
        cluster.nodes()[node].kill();
    }
    cluster.restart(owner).await;
    let cause = timeout(PATIENCE, guard.lost()).await.expect("the loss is reported");
    assert_eq!(cause, LossCause::Taken);
}

#[tokio::test]
async fn lists_locks_after_a_failover() {
    let (cluster, locks, _) = setup().await;
    cluster.nodes()[0].kill();
    let is_listed = async || locks.list("").await.is_ok();
    wait_until("the locks are listed", is_listed).await;
}

/// The failover keeps all connections, and the lock is renewed at once all the same.
#[tokio::test]
async fn keeps_a_lock_over_a_planned_failover() {
    let (cluster, locks, owner) = setup().await;
    let guard = locks.lock("k").fenced().ttl(LONG_TTL).await.unwrap();
    let fence = guard.fence().unwrap();
    wait_until_watched(&cluster.nodes()[owner]).await;
    let mut master = cluster.nodes()[owner].connection().await;
    shorten(&mut master, "k").await;
    run(&mut master, "WAIT 1 5000").await;
    cluster.fail_over(owner + 3, "").await;
    wait_until_renewed_early(&mut cluster.nodes()[owner + 3].connection().await, "k").await;
    assert!(!guard.is_lost());
    guard.release().await.unwrap();
    assert!(draw_fence(locks.lock("k")).await > fence);
}

/// The next master has lost the counter; its greater epoch makes up for that.
#[tokio::test]
async fn grows_fences_when_the_next_master_lost_some() {
    let (cluster, locks, owner) = setup().await;
    let mut fence = draw_fence(locks.lock("k")).await;
    let keys: Vec<String> = cluster.query(owner, "KEYS lock-runtime:fence:*").await;
    let mut redis = cluster.nodes()[owner].connection().await;
    let ahead = fence.get() + 30_000_000; // as if the clock had been half a minute ahead
    run(&mut redis, &format!("SET {} {ahead}", keys[0])).await;
    let guard = locks.lock("k").fenced().await.unwrap();
    assert!(guard.fence().unwrap().get() > ahead);
    fence = fence.max(guard.fence().unwrap());
    guard.release().await.unwrap();
    run(&mut redis, &format!("DEL {}", keys[0])).await;
    run(&mut redis, "WAIT 1 5000").await;
    cluster.nodes()[owner].kill();
    let guard = acquire_after_failover(&locks, "k", LONG_TTL).await;
    assert!(guard.fence().unwrap() > fence, "{} after {fence}", guard.fence().unwrap());
    guard.release().await.unwrap();
}

/// A node becomes the master a second time. The client still has its old connection, but the node
/// lacks the grants of the master in between.
#[tokio::test]
async fn grows_fences_over_an_old_connection_to_a_master() {
    let cluster = Cluster::start_with(|server| server.config("cluster-node-timeout 60000")).await;
    let locks = unprefixed().connect(cluster.url()).await.unwrap();
    let others = unprefixed().connect(cluster.url()).await.unwrap();
    let first = cluster.owner("k").await;
    let between = first + 3;
    take_turn(locks.lock("k").fenced()).await;

    cluster.fail_over(between, "").await;
    cluster.wait_until_healthy().await;
    take_turn(others.lock("k").fenced()).await;
    cluster.nodes()[first].pause();
    cluster.run(between, "CLIENT KILL TYPE replica").await; // stops replication
    let fence = draw_fence(others.lock("k")).await;
    cluster.nodes()[between].kill();
    cluster.nodes()[first].resume();
    sleep(ms(100)).await; // as long as an epoch counts as current
    cluster.fail_over(first, "TAKEOVER").await;

    assert!(draw_fence(locks.lock("k").wait(PATIENCE)).await > fence);
}

/// A listing has two tries. If it scanned the masters one after another, two dead connections would use up both.
#[tokio::test]
async fn scans_the_other_masters_while_one_is_silent() {
    let cluster = Cluster::start_with(|server| server.config("cluster-node-timeout 15000")).await;
    let locks = unprefixed().timeout(LONG_TTL).connect(cluster.url()).await.unwrap();
    let mut masters: Vec<_> = cluster.nodes()[..3].iter().collect();
    masters.sort_by_key(|master| master.addr().to_string());
    let log = masters[2].log();
    masters[0].pause();

    let (held, records, ()) = tokio::join!(locks.list(""), locks.records(""), async {
        wait_until("both scan", async || log.count(|entry| entry.is("SCAN")) >= 2).await;
        masters[0].resume();
    });

    assert!(held.unwrap().is_empty() && records.unwrap().is_empty());
}
