//! Servers that are slow in ways that depend on the store. The package `every-store` tests late replies on all of them.

mod etcd;
mod late_renewal;
mod locked_rows;
mod outage_limit;
mod postgres;
mod redis;

use std::time::Duration;

use futures_util::future::join_all;
use harness::{Disk, Etcd, Mode, Postgres, Proxy, ZooKeeper};
use lock_runtime::LockManager;
use tokio::time::{sleep, timeout};

use crate::support::{PATIENCE, ms, take_turn, unprefixed, wait_until};

/// On a slow disk, a handshake is quick and only writes are late, so a new connection seems better than the open one.
async fn serves_calls_on_a_slow_disk(url: String, disk: &Disk, ttl: Duration) {
    let locks = unprefixed().connect(&url).await.unwrap();
    let held = locks.lock("held").ttl(ttl).wait(PATIENCE).await.unwrap();
    disk.delay_flushes(ms(1_100));
    // One call a second keeps the disk busy for the whole hold, and so also during its renewal.
    let calls = (0..held.remaining().as_secs()).map(async |number| {
        sleep(Duration::from_secs(number)).await;
        drop(locks.lock(format!("k{number}")).ttl(ttl).wait(PATIENCE).await.unwrap());
    });
    let another = async { unprefixed().connect(&url).await.unwrap() };
    tokio::join!(held.run(sleep(held.remaining())), join_all(calls), another).0.unwrap();
    disk.delay_flushes(Duration::ZERO);
    take_turn(locks.lock("k0").ttl(ttl).wait(PATIENCE)).await;
}

#[tokio::test]
async fn serves_calls_on_a_slow_disk_of_postgres() {
    let disk = Disk::new();
    let server = Postgres::start_on(&disk, &[]).await;
    serves_calls_on_a_slow_disk(server.url(), &disk, ms(20_000)).await;
}

/// In etcd, even a read waits for several flushes, which can take seven seconds here. A lock is certain to survive
/// only a fifth of its ttl without a reply, so this store needs a longer ttl.
#[tokio::test]
async fn serves_calls_on_a_slow_disk_of_etcd() {
    let disks = [Disk::new()];
    let server = Etcd::start_on(&disks, &[]).await;
    serves_calls_on_a_slow_disk(server.url(), &disks[0], ms(40_000)).await;
}

#[tokio::test]
async fn serves_calls_on_a_slow_disk_of_zookeeper() {
    let disks = [Disk::new()];
    let server = ZooKeeper::start_on(&disks, "").await;
    serves_calls_on_a_slow_disk(server.url(), &disks[0], ms(20_000)).await;
}

/// A waiter whose replies come late through `proxy` is served before a later one that is `near` the server.
async fn keeps_its_position(slow: &LockManager, proxy: &Proxy, near: &LockManager) {
    let held = near.lock("queue").await.unwrap();
    proxy.to_client(Mode::Delay(ms(3_000)));
    let _measured = slow.lock("free").wait(PATIENCE).await.unwrap();
    let mut waiters = Vec::new();
    for locks in [slow, near] {
        let waiter = locks.lock("queue").fenced().wait_forever().into_future();
        waiters.push(tokio::spawn(async { waiter.await.unwrap().fence() }));
        let has_joined =
            async || near.waiters("queue").await.unwrap().unwrap().len() == waiters.len();
        wait_until("the waiter has joined", has_joined).await;
    }
    sleep(ms(400)).await; // longer than a waiter that has to poll usually counts as alive in Redis
    held.release().await.unwrap();
    let fences: Vec<_> = join_all(waiters).await.into_iter().map(Result::unwrap).collect();
    assert!(fences.is_sorted(), "the first waiter was passed");
}

/// The late reply raises the limit to 14 seconds. The session's first refresh is due ten seconds after it.
#[tokio::test]
async fn moves_a_session_for_its_refresh_when_a_slow_zookeeper_falls_silent() {
    let server = ZooKeeper::start_with(1, "").await;
    let proxy = Proxy::start(server.addr(0));
    let builder = unprefixed().timeout(ms(2_000));
    let locks = builder.connect(format!("zookeeper://{}", proxy.addr())).await.unwrap();
    let lock = |key: &'static str| locks.lock(key).ttl(ms(85_000)).wait_forever();
    let _first = lock("first").await.unwrap();
    proxy.to_client(Mode::Delay(ms(7_000)));
    let _late = lock("late").await.unwrap();

    proxy.forget_connections();
    proxy.to_client(Mode::Pass);

    drop(timeout(ms(13_000), lock("next")).await.expect("the session has moved").unwrap());
}
