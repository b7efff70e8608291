//! What etcd and ZooKeeper have in common. `-- sessions:: --ignored --nocapture` shows what many locks and
//! waiters cost.

mod groups;
mod keys;
mod load;
mod mistakes;
mod releases;
mod server;
mod stale;

use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use harness::{Etcd, Proxy, ZooKeeper, eventually};
use lock_runtime::LockManager;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::{SHORTLY, ms};

const WAITERS: usize = 1_000;
const LEASES: usize = 10_000;
const SECONDS: u64 = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute"]
async fn soak_etcd_with_many_locks() {
    let etcd = Etcd::start().await;
    check(&etcd.url(), async || etcd.load().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute"]
async fn soak_zookeeper_with_many_locks() {
    let zookeeper = ZooKeeper::start(3).await;
    check(&zookeeper.url(), async || zookeeper.load().await).await;
}

/// `load` returns how many requests the servers have received, and how many clients are connected.
async fn check(url: &str, load: impl AsyncFn() -> (u64, u64)) {
    let per_second = async || {
        let before = load().await.0;
        sleep(Duration::from_secs(SECONDS)).await;
        (load().await.0 - before) / SECONDS
    };

    let holder = LockManager::connect(url).await.unwrap();
    let guard = holder.lock("k").await.unwrap();
    // The holder's manager connects its own thread in the background, and that must not count against the waiters.
    sleep(ms(5_000)).await;
    let alone = load().await.1;
    let locks = LockManager::builder().timeout(SHORTLY).connect(url).await.unwrap();
    let mut waiters = JoinSet::new();
    for _ in 0..WAITERS {
        let locks = locks.clone();
        waiters.spawn(async move {
            let guard = locks.lock("k").wait(SHORTLY * 60).await.unwrap();
            guard.release().await.unwrap();
        });
    }
    sleep(ms(5_000)).await;
    let (requests, connections) = (per_second().await, load().await.1 - alone);
    let released = Instant::now();
    guard.release().await.unwrap();
    waiters.join_all().await;
    println!(
        "{WAITERS} waiters: {requests} requests per second, {connections} connections, all served in {:?}",
        released.elapsed()
    );
    // In etcd, the test's runtime and the manager's thread each have one connection for requests, and one for watches.
    assert!(requests <= 200 && connections <= 4);

    let held = stream::iter(0..LEASES)
        .map(async |number| locks.lock(format!("lease-{number}")).ttl(ms(10_000)).await.unwrap());
    let guards: Vec<_> = held.buffer_unordered(64).collect().await;
    // ZooKeeper's client tries to delete the directory of each key about a second after its last use. Those requests
    // belong to the acquires, and their number in the next seconds would depend on the speed of the machine.
    sleep(ms(5_000)).await;
    let requests = per_second().await;
    let lost = guards.iter().filter(|guard| guard.is_lost()).count();
    println!("{LEASES} leases: {requests} requests per second, {lost} lost");
    assert!(lost == 0 && requests <= 100);
}

#[tokio::test]
#[ignore = "takes more than a minute"]
async fn soak_zookeeper_closes_sessions_that_are_not_used() {
    let zookeeper = ZooKeeper::start(1).await;
    let locks = LockManager::connect(zookeeper.url()).await.unwrap();
    let before = zookeeper.load().await.1;
    for seconds in 2..12 {
        let request = locks.lock("k").ttl(ms(1_000 * seconds));
        request.await.unwrap().release().await.unwrap();
    }
    assert!(zookeeper.load().await.1 >= before + 9);
    let closed = async || zookeeper.load().await.1 <= before + 1;
    eventually("the sessions are closed", Duration::from_secs(75), closed).await;
    locks.lock("k").await.unwrap().release().await.unwrap();
}

/// The members close connections with more pings than they allow.
#[tokio::test]
#[ignore = "takes half a minute"]
async fn soak_etcd_keeps_its_connections() {
    let etcd = Etcd::start().await;
    let address = etcd.url_of([0]).replace("etcd://", "");
    let proxy = Proxy::start(address.parse().unwrap());
    let locks = LockManager::connect(format!("etcd://{}", proxy.addr())).await.unwrap();
    let guard = locks.lock("k").await.unwrap();
    sleep(ms(2_000)).await;
    let before = proxy.connections();
    guard.run(sleep(ms(30_000))).await.unwrap();
    assert_eq!(proxy.connections(), before);
}
