//! A master of sentinels that is cut off and replaced.

use std::time::Duration;

use harness::{Network, Node, Sentinels, eventually, run};
use lock_runtime::{LockGuard, LockManager, LossCause};
use redis::AsyncTypedCommands as _;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Data, LIMIT, acquire_on, connect, wait_until_empty};
use crate::support::{
    LONG_TTL, PATIENCE, acquire_after_failover, assert_fails, draw_fence, ms, shorten, unprefixed,
    wait_until, wait_until_absent, wait_until_renewed_early, warm_up,
};

const TTL: Duration = ms(5_000);

/// Cuts a node off and acquires `k` there, over a connection from before the cut.
async fn acquire_during_cut(node: &Node, url: String) -> (LockManager, LockGuard) {
    let (ready, is_ready) = oneshot::channel();
    let (cut, is_cut) = oneshot::channel();
    let work = node.run(move || async move {
        let locks = unprefixed().connect(url).await.unwrap();
        warm_up(&locks).await;
        ready.send(()).unwrap();
        is_cut.await.unwrap();
        let guard = locks.lock("k").fenced().ttl(TTL).await.unwrap();
        (locks, guard)
    });
    let cut = async {
        is_ready.await.unwrap();
        node.cut();
        cut.send(()).unwrap();
    };
    tokio::join!(work, cut).0
}

/// The replicas have not received the lock, which the old master grants and renews while it is cut
/// off.
#[tokio::test]
async fn orders_holders_on_both_sides_of_a_cut_by_fence() {
    let network = Network::start().await;
    let sentinels = Sentinels::start_in(&network, "lock").await;
    let old = sentinels.master().await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    let data = Data::default();

    let (beside, older) = acquire_during_cut(old.node(), sentinels.url()).await;
    let first = older.run(data.keep_writing(older.fence().unwrap()));
    let second = async {
        let younger = acquire_after_failover(&locks, "k", TTL).await;
        assert!(data.write(younger.fence().unwrap()), "its fence is not the greater one");
        let went_on = async || data.refused(older.fence().unwrap()) > 10;
        younger.run(wait_until("the older holder still writes", went_on)).await.unwrap();
        old.node().heal();
        younger
    };
    let (stopped, younger) = tokio::join!(first, second);
    assert!(stopped.unwrap_err().is_lost());
    assert!(data.write(younger.fence().unwrap()) && !data.write(older.fence().unwrap()));

    drop(older);
    let fence = younger.fence().unwrap();
    younger.release().await.unwrap();
    sentinels.wait_until_healthy().await;
    wait_until_empty(sentinels.servers()).await;
    let next = acquire_on(old.node(), beside.lock("k").fenced().ttl(TTL).wait(PATIENCE)).await;
    assert!(next.fence().unwrap() > fence, "{} after {fence}", next.fence().unwrap());
    drop(next);
    wait_until_empty(sentinels.servers()).await;
}

/// The old master renews the lease, but no replica acknowledges that. An acquire that requires all
/// replicas has to wait until the old master has become one of them.
#[tokio::test]
async fn grants_one_holder_over_a_cut_with_replicas() {
    let network = Network::start().await;
    let sentinels = Sentinels::start_in(&network, "lock").await;
    let old = sentinels.master().await;
    let all = unprefixed().replicas(2);
    let beside = connect(old.node(), all.clone(), sentinels.url()).await;
    let careful = all.connect(sentinels.url()).await.unwrap();
    drop(careful.lock("warm").fenced().wait(PATIENCE).await.unwrap());
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();

    let older = acquire_on(old.node(), beside.lock("k").fenced().ttl(TTL).wait(PATIENCE)).await;
    old.node().cut();
    let younger = acquire_after_failover(&locks, "k", TTL).await;
    assert!(older.is_lost(), "two holders, one of them for {:?} more", older.remaining());
    assert_eq!(older.lost().await, LossCause::Expired);
    assert!(younger.fence().unwrap() > older.fence().unwrap());
    assert_fails(
        careful.lock("other").fenced().wait(ms(2_000)).await,
        "of 2 replicas have acknowledged it",
    );

    old.node().heal();
    drop(older);
    let fence = younger.fence().unwrap();
    younger.release().await.unwrap();
    sentinels.wait_until_healthy().await;
    let next = acquire_after_failover(&careful, "k", TTL).await;
    assert!(next.fence().unwrap() > fence, "{} after {fence}", next.fence().unwrap());
    next.release().await.unwrap();
    wait_until_empty(sentinels.servers()).await;
}

/// Without its replicas, the old master accepts no writes, so the older holder stops.
#[tokio::test]
async fn renews_nothing_on_a_master_that_requires_replicas() {
    let network = Network::start().await;
    let sentinels = Sentinels::start_in(&network, "lock").await;
    for server in sentinels.servers() {
        let mut redis = server.connection().await;
        run(&mut redis, "CONFIG SET min-replicas-to-write 1").await;
        run(&mut redis, "CONFIG SET min-replicas-max-lag 2").await;
    }
    let old = sentinels.master().await;
    let beside = connect(old.node(), unprefixed(), sentinels.url()).await;
    let guard = acquire_on(old.node(), beside.lock("k").fenced().ttl(TTL).wait(PATIENCE)).await;
    old.node().cut();
    let cause = timeout(PATIENCE, guard.lost())
        .await
        .expect("the holder stops while the master is cut off");
    assert_eq!(cause, LossCause::Expired);
}

/// Checks that a holder on the side of the next master keeps its lock there.
async fn assert_follows(cut: impl Fn(&Node)) {
    let network = Network::start().await;
    let sentinels = Sentinels::start_in(&network, "lock").await;
    let old = sentinels.master().await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    let idle = unprefixed().connect(sentinels.url()).await.unwrap();
    let guard = locks.lock("k").fenced().ttl(LONG_TTL).await.unwrap();
    shorten(&mut old.connection().await, "k").await;
    old.wait_for_replicas(2).await;

    cut(old.node());
    sentinels.wait_until_replaced(old.port()).await;
    let mut master = sentinels.master().await.connection().await;
    eventually("the next master gets requests", ms(6_000), async || {
        let _other = locks.lock("other").fenced().wait(PATIENCE).await.unwrap();
        master.exists("other").await.unwrap()
    })
    .await;
    let first = idle.lock("first").fenced().wait(PATIENCE).await.unwrap();
    assert!(master.exists("first").await.unwrap(), "the old master got the request");
    first.release().await.unwrap();
    wait_until_renewed_early(&mut master, "k").await;
    assert!(!guard.is_lost());
    let fence = guard.fence().unwrap();
    guard.release().await.unwrap();
    assert!(draw_fence(locks.lock("k")).await > fence);

    old.node().heal();
    sentinels.wait_until_healthy().await;
    wait_until_absent(&mut old.connection().await, "k", LIMIT).await;
    wait_until_empty(sentinels.servers()).await;
}

#[tokio::test]
async fn keeps_a_lease_when_its_master_is_cut_off() {
    assert_follows(Node::cut).await;
}

/// The holder still reaches the old master, which would go on to renew leases and to grant locks.
#[tokio::test]
async fn leaves_a_master_cut_off_from_the_other_servers() {
    assert_follows(Node::cut_from_nodes).await;
}
