//! The length and the size of sessions, and their connections.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use harness::{Mode, Proxy, ZooKeeper, eventually};
use lock_runtime::LockManager;
use tokio::time::{sleep, timeout};

use super::{client, setup};
use crate::support::{
    LONG_TTL, PATIENCE, assert_fails, connect, ms, patient, take_turn, wait_until,
};

#[tokio::test]
async fn accepts_no_session_that_is_shorter_than_the_ttl() {
    let (mut zookeeper, locks, _) = setup().await;
    let guard = locks.lock("held").ttl(LONG_TTL).await.unwrap();
    zookeeper.kill(0);
    zookeeper.configure(0, "maxSessionTimeout=15000");
    zookeeper.restart(0).await;
    assert_fails(locks.lock("k").await, "last 15s at most");
    timeout(PATIENCE / 2, guard.lost()).await.expect("the holder of a shortened session stops");
}

#[tokio::test]
async fn grants_the_whole_ttl_on_the_longest_session() {
    let settings = "minSessionTimeout=20000\nmaxSessionTimeout=40000";
    let zookeeper = ZooKeeper::start_with(1, settings).await;
    let locks = connect(zookeeper.url()).await;
    let request = |key| locks.lock(key).ttl(ms(38_000)).renew(false).wait(PATIENCE).into_future();
    let first = request("k").await.unwrap();
    let (whole, waiter) = (first.remaining(), tokio::spawn(request("k")));
    sleep(ms(4_500)).await; // the session ages
    first.release().await.unwrap();
    assert!(waiter.await.unwrap().unwrap().remaining() + ms(3_000) > whole);
    sleep(ms(4_500)).await;
    assert!(request("free").await.unwrap().remaining() + ms(3_000) > whole);
}

/// The end of a session is one transaction with all its paths, and servers cannot read more than 1 MB.
#[tokio::test]
async fn limits_the_bytes_of_a_session_in_a_burst() {
    let zookeeper = ZooKeeper::start(1).await;
    let locks = connect(zookeeper.url()).await;
    let keys = (0..120).map(|number| format!("{number:04000}"));
    let _guards = join_all(keys.clone().map(|key| locks.lock(key).into_future())).await;
    let (client, mut bytes) = (client(&zookeeper).await, BTreeMap::<_, usize>::new());
    for directory in keys.map(|key| format!("/lock-runtime/{key}")) {
        let path = format!("{directory}/{}", client.list_children(&directory).await.unwrap()[0]);
        let session = client.check_stat(&path).await.unwrap().unwrap().ephemeral_owner;
        *bytes.entry(session).or_default() += path.len();
    }
    assert!(bytes.values().all(|bytes| *bytes <= 400_000), "{bytes:?}");
}

#[tokio::test]
async fn recovers_when_the_server_has_lost_its_data() {
    let (mut zookeeper, locks, _) = setup().await;
    let guard = locks.lock("held").await.unwrap();
    zookeeper.kill(0);
    zookeeper.erase(0);
    zookeeper.restart(0).await;
    take_turn(locks.lock("k")).await;
    timeout(PATIENCE / 2, guard.lost()).await.expect("the holder stops");
}

#[tokio::test]
async fn reconnects_without_a_growing_backoff() {
    let zookeeper = ZooKeeper::start(1).await;
    let proxy = Proxy::start(zookeeper.addr(0));
    let locks = LockManager::connect(format!("zookeeper://{}", proxy.addr())).await.unwrap();
    let guard = locks.lock("held").await.unwrap();
    proxy.refuse();
    proxy.cut();
    sleep(ms(3_700)).await; // a backoff that doubles has reached three seconds
    proxy.accept();
    take_turn(locks.lock("k")).await;
    guard.release().await.unwrap();
}

/// A starting server accepts connections, but replies only when it has loaded its data. The timeout here is longer
/// than the test waits.
#[tokio::test]
async fn resumes_a_session_without_waiting_for_silent_servers() {
    let zookeeper = ZooKeeper::start(3).await;
    let proxies = [0, 1, 2].map(|server| Proxy::start(zookeeper.addr(server)));
    let hosts = proxies.each_ref().map(|proxy| proxy.addr().to_string()).join(",");
    let [own, starting @ ..] = &proxies;
    starting.iter().for_each(Proxy::refuse);
    let builder = LockManager::builder().timeout(PATIENCE);
    let locks = builder.connect(format!("zookeeper://{hosts}")).await.unwrap();
    let guard = locks.lock("held").await.unwrap();
    let call = async || locks.lock("k").wait(PATIENCE).await.unwrap().release().await.unwrap();

    for proxy in starting {
        proxy.to_server(Mode::Hold);
        proxy.accept();
    }
    own.refuse();
    own.cut();
    let are_tried = async || starting.iter().any(|proxy| proxy.sent_by_clients() > 0);
    eventually("a silent server is tried", PATIENCE / 2, are_tried).await;
    own.accept();
    timeout(PATIENCE / 2, call()).await.expect("the session is resumed");

    // The silent servers now read what they were sent. A request to resume the session would move it there.
    let connections = own.connections();
    for proxy in starting.iter().filter(|proxy| proxy.sent_by_clients() > 0) {
        proxy.to_server(Mode::Pass);
        wait_until("the server replies", async || proxy.sent_by_server() > 0).await;
    }
    call().await;
    assert_eq!(own.connections(), connections, "the session has moved");
    guard.release().await.unwrap();
}

#[tokio::test]
async fn closes_the_session_with_which_it_has_checked_the_server() {
    let zookeeper = ZooKeeper::start(1).await;
    let _locks = connect(zookeeper.url()).await;
    wait_until("no client is left", async || zookeeper.load().await.1 == 0).await;
}

#[tokio::test]
async fn releases_by_force_as_the_first_call_of_a_manager() {
    let (zookeeper, locks, _) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let token = guard.lease().token().unwrap().to_string();
    let operator = patient().connect_lazy(zookeeper.url()).unwrap();
    assert!(operator.force_release("k", &token).await.unwrap());
}

/// The server accepts the session, and then falls silent. `connect` retries that like any other timeout.
#[tokio::test]
async fn connects_again_after_a_lost_reply_to_the_first_write() {
    let zookeeper = ZooKeeper::start(1).await;
    let proxy = Proxy::start(zookeeper.addr(0));
    proxy.lose_reply_to(".session-");
    LockManager::connect(format!("zookeeper://{}", proxy.addr())).await.unwrap();
    assert!(proxy.connections() > 1);
}

#[tokio::test]
async fn works_on_a_runtime_without_sockets() {
    let zookeeper = ZooKeeper::start(1).await;
    let url = zookeeper.url();
    let application = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async { patient().connect(url).await?.lock("k").await?.release().await })
    };
    tokio::task::spawn_blocking(application).await.unwrap().unwrap();
}
