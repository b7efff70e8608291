//! Groups and records in a cluster, over a failover, and with Redlock.

use harness::{Cluster, Sentinels};
use lock_runtime::{LockError, LockManager};

use super::{enqueue, members, reader};
use crate::support::{
    Group, LONG_TTL, RENEWED_TTL, next_renewal, take_turn, unprefixed, wait_until,
};

async fn record(locks: &LockManager, key: &str) {
    let guard = locks.lock(key).once(LONG_TTL).await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn follows_a_slot_to_another_node() {
    let cluster = Cluster::start().await;
    let locks = unprefixed().connect(cluster.url()).await.unwrap();
    for key in ["k", "{a}", "a}b", "x:{y}:z"] {
        record(&locks, key).await;
        take_turn(locks.lock(key).shared()).await;
    }
    let first = reader(&locks).ttl(RENEWED_TTL).await.unwrap();
    let from = cluster.owner("k").await;
    let to = (from + 1) % 3;
    cluster.begin_move("k", from, to).await;
    cluster.move_keys("k", from, to).await;
    next_renewal(&first.lease()).await;
    assert!(locks.record("k").await.unwrap().is_some());
    cluster.end_move("k", from, to).await;

    let writer = enqueue(&locks, locks.lock("k").fenced()).await;
    let second = enqueue(&locks, reader(&locks)).await;
    first.release().await.unwrap();
    for waiter in [writer, second] {
        waiter.await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn releases_and_forgets_while_the_slot_moves() {
    let cluster = Cluster::start().await;
    let locks = unprefixed().connect(cluster.url()).await.unwrap();
    let mut groups = Vec::new();
    for key in ["{k}:at-source", "{k}:at-target"] {
        record(&locks, key).await;
        let member = || locks.lock(key).ttl(LONG_TTL).shared();
        groups.push((key, [member().await.unwrap(), member().await.unwrap()]));
    }
    let from = cluster.owner("k").await;
    let to = (from + 1) % 3;
    cluster.begin_move("k", from, to).await;

    for (key, guards) in groups {
        for guard in guards {
            assert!(locks.holder(key).await.unwrap().is_some());
            guard.release().await.unwrap();
        }
        assert!(locks.holder(key).await.unwrap().is_none());
        assert!(locks.forget(key).await.unwrap());
        assert_eq!(locks.record(key).await.unwrap(), None);
        cluster.move_keys("k", from, to).await;
    }
}

#[tokio::test]
async fn keeps_members_and_records_over_a_failover() {
    let sentinels = Sentinels::start("orders").await;
    let locks = unprefixed().replicas(2).connect(sentinels.url()).await.unwrap();
    record(&locks, "k").await;
    let permit = || locks.lock("k").ttl(LONG_TTL).permits(2);
    let (first, second) = (permit().await.unwrap(), permit().await.unwrap());

    sentinels.fail_over().await;
    sentinels.wait_until_healthy().await;
    wait_until("the new master grants", async || locks.lock("other").await.is_ok()).await;

    assert_eq!(members(&locks).await, 2);
    assert!(locks.lock("k").once(LONG_TTL).await.unwrap_err().is_done());
    let third = enqueue(&locks, permit()).await;
    first.release().await.unwrap();
    third.await.unwrap().release().await.unwrap();
    second.release().await.unwrap();
}

#[tokio::test]
async fn redlock_refuses_groups_and_records() {
    let servers = Group::start(3).await;
    let locks = servers.connect().await;
    for request in [reader(&locks), locks.lock("k").permits(2), locks.lock("k").once(LONG_TTL)] {
        let error = request.await.unwrap_err();
        assert!(matches!(error, LockError::InvalidOption { .. }), "{error}");
        assert!(error.to_string().contains("redlock://"), "{error}");
    }
}
