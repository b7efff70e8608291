//! The member of etcd or ZooKeeper that a manager has chosen is silent.

use harness::{Etcd, Mode, Proxy, ZooKeeper};
use lock_runtime::LockManager;
use tokio::time::{sleep, timeout};

use super::{call, two_ways_to};
use crate::support::{LONG_TTL, PATIENCE, ms};

#[tokio::test]
async fn moves_a_waiter_away_from_a_silent_member_of_etcd() {
    let etcd = Etcd::start_alone(&[]).await;
    let ([first, second], hosts) = two_ways_to(etcd.addr(0));
    second.refuse();
    let locks = LockManager::connect(format!("etcd://{hosts}")).await.unwrap();
    let other = LockManager::connect(etcd.url()).await.unwrap();
    let held = other.lock("held").ttl(LONG_TTL).await.unwrap();
    let waiter = tokio::spawn(locks.lock("held").ttl(LONG_TTL).wait(LONG_TTL).into_future());
    // One watch of each manager for its lease, and two of the waiter.
    let is_watching = async || etcd.metric("etcd_debugging_mvcc_watcher_total").await >= 4;
    harness::eventually("the waiter watches", PATIENCE, is_watching).await;

    second.accept();
    first.both_ways(Mode::Hold);
    held.release().await.unwrap();
    // The first of these calls finds the member silent. The watch would go on until a ping fails, seconds later.
    let mut calls = 0;
    while !waiter.is_finished() {
        call(&locks, "other").await.unwrap();
        calls += 1;
        assert!(calls < 30, "the waiter has not moved with the other calls");
    }
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn finds_a_member_of_etcd_silent_in_a_process_that_only_waits() {
    let etcd = Etcd::start_alone(&[]).await;
    let ([first, second], hosts) = two_ways_to(etcd.addr(0));
    second.refuse();
    let builder = LockManager::builder().timeout(ms(4_000));
    let locks = builder.connect(format!("etcd://{hosts}")).await.unwrap();
    let other = LockManager::connect(etcd.url()).await.unwrap();
    let held = other.lock("held").ttl(LONG_TTL).await.unwrap();
    let waiter = tokio::spawn(locks.lock("held").ttl(LONG_TTL).wait(LONG_TTL).into_future());
    let is_watching = async || etcd.metric("etcd_debugging_mvcc_watcher_total").await >= 4;
    harness::eventually("the waiter watches", PATIENCE, is_watching).await;

    second.accept();
    first.both_ways(Mode::Hold);
    held.release().await.unwrap();
    // The waiter's poll is overdue after 10 seconds. A ping would fail after 22.
    let granted = timeout(ms(18_000), waiter).await.expect("the waiter has moved");
    granted.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn moves_all_sessions_away_from_a_silent_zookeeper() {
    let zookeeper = ZooKeeper::start(1).await;
    let (proxies, hosts) = two_ways_to(zookeeper.addr(0));
    let builder = LockManager::builder().timeout(LONG_TTL);
    let locks = builder.connect(format!("zookeeper://{hosts}")).await.unwrap();
    // A session gives up a server after half of its length: this one within two seconds, and the other after a minute.
    let _short = locks.lock("short").ttl(ms(2_000)).await.unwrap();
    call(&locks, "long").await.unwrap();

    let chosen = proxies.iter().max_by_key(|proxy| proxy.sent_by_clients()).unwrap();
    chosen.both_ways(Mode::Hold);
    timeout(PATIENCE, call(&locks, "long")).await.expect("the long session has moved too").unwrap();
}

/// The first trial session begins after one timeout, and each further one three timeouts later.
#[tokio::test]
async fn opens_few_connections_to_a_stalled_zookeeper() {
    let zookeeper = ZooKeeper::start(1).await;
    let proxy = Proxy::start(zookeeper.addr(0));
    let locks = LockManager::connect(format!("zookeeper://{}", proxy.addr())).await.unwrap();
    let guard = locks.lock("k").ttl(LONG_TTL).wait(PATIENCE).await.unwrap();
    let before = proxy.connections();

    proxy.both_ways(Mode::Hold);
    sleep(ms(8_000)).await;

    let opened = proxy.connections() - before;
    assert!((1..=3).contains(&opened), "{opened} connections");
    proxy.both_ways(Mode::Pass);
    locks.lock("next").ttl(LONG_TTL).wait(PATIENCE).await.unwrap().release().await.unwrap();
    guard.release().await.unwrap();
}
