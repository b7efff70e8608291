//! A background task fails while no call does. Only the log can show that, and it does so once.

use harness::{Cluster, Etcd, Postgres, Proxy, Server, ZooKeeper, eventually, redlock_url, run};
use lock_runtime::LockManager;
use tracing::Level;

use crate::postgres::{client, count};
use crate::support::{Capture, Event, LONG_TTL, SHORTLY, ms, unprefixed};

async fn connect(url: &str) -> LockManager {
    unprefixed().timeout(SHORTLY).connect(url).await.unwrap()
}

/// Waits for a warning, and checks that it is the only one of its kind.
async fn warning(capture: &Capture, message: &str) -> Event {
    eventually(message, SHORTLY * 4, async || !capture.containing(message).is_empty()).await;
    let mut events = capture.containing(message);
    assert_eq!((events.len(), events[0].level), (1, Level::WARN), "{events:?}");
    events.remove(0)
}

#[tokio::test]
async fn warns_of_a_redis_that_fails_between_two_renewals() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let server = Server::start().await;
    let _held = connect(&server.url()).await.lock("k").ttl(LONG_TTL).await.unwrap();
    server.kill();
    let event = warning(&capture, "the probe of the store has failed").await;
    assert!(event.fields["store"].contains(&server.addr().to_string()), "{event:?}");
}

#[tokio::test]
async fn warns_of_a_slot_map_that_cannot_be_refreshed() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let cluster = Cluster::start().await;
    let _held = connect(&cluster.url()).await.lock("k").ttl(LONG_TTL).await.unwrap();
    let owner = cluster.owner("k").await;
    for node in cluster.nodes() {
        run(&mut node.connection().await, "ACL SETUSER default -cluster|slots").await;
    }
    cluster.nodes()[owner].kill();
    let event = warning(&capture, "the slot map of the cluster cannot be refreshed").await;
    assert!(event.fields["error"].contains("NOPERM"), "{event:?}");
}

#[tokio::test]
async fn warns_once_of_a_redlock_server_that_fails_later() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let mut servers = Vec::new();
    for _ in 0..3 {
        servers.push(Server::builder().durable().start().await);
    }
    let locks = connect(&redlock_url(servers.iter().map(Server::addr))).await;
    servers[2].kill();
    for _ in 0..20 {
        locks.lock("k").wait(SHORTLY).await.unwrap().release().await.unwrap();
    }
    let event = warning(&capture, "one of the redlock servers cannot be used").await;
    assert!(event.fields["server"].contains(&servers[2].addr().to_string()), "{event:?}");
}

#[tokio::test]
async fn warns_of_each_task_that_cannot_reach_postgres() {
    const LISTENERS: &str = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'LISTEN%'";
    let Some(capture) = Capture::in_own_process().await else { return };
    let server = Postgres::start().await;
    let observer = client(&server.url()).await;
    let proxy = Proxy::start(server.addr());
    let locks = connect(&format!("postgres://postgres@{}/postgres", proxy.addr())).await;
    let _held = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    tokio::spawn(locks.lock("k").wait_forever().into_future());
    eventually("the manager listens", SHORTLY, async || count(&observer, LISTENERS).await == 1)
        .await;

    // The outcome of this acquire stays unknown, so its release is repeated in the background.
    proxy.to_client(harness::Mode::Hold);
    let sent = proxy.until_sent("unanswered");
    tokio::spawn(locks.lock("unanswered").into_future());
    sent.await;
    proxy.refuse();
    proxy.cut();

    warning(&capture, "waiters poll, because notifications are interrupted").await;
    warning(&capture, "the probe of the store has failed").await;
    warning(&capture, "a lock may be left behind").await;
}

#[tokio::test]
async fn warns_of_expired_rows_that_cannot_be_deleted() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let server = Postgres::start().await;
    let _held = connect(&server.url()).await.lock("k").ttl(LONG_TTL).await.unwrap();
    let rename = "ALTER FUNCTION lock_runtime.sweep(text) RENAME TO gone";
    client(&server.url()).await.batch_execute(rename).await.unwrap();
    let event = warning(&capture, "expired rows were not deleted").await;
    assert!(event.fields["error"].contains("sweep"), "{event:?}");
}

/// The release of `min_hold` has succeeded, so only the background task knows that its entry is still there.
async fn assert_warns_of_a_session(scheme: &str, proxy: &Proxy) {
    let capture = Capture::install();
    let locks = unprefixed().timeout(ms(2_000));
    let locks = locks.connect(format!("{scheme}://{}", proxy.addr())).await.unwrap();
    let guard = locks.lock("k").ttl(ms(10_000)).min_hold(ms(3_000)).wait(SHORTLY).await.unwrap();
    guard.release().await.unwrap();
    proxy.refuse();
    proxy.cut();
    for message in ["a session was not refreshed", "an entry was not deleted"] {
        let event = warning(&capture, message).await;
        assert!(event.fields["store"].starts_with(scheme), "{event:?}");
    }
}

#[tokio::test]
async fn warns_of_a_session_that_cannot_reach_etcd() {
    if harness::in_own_process().await {
        let etcd = Etcd::start_alone(&[]).await;
        assert_warns_of_a_session("etcd", &Proxy::start(etcd.addr(0))).await;
    }
}

#[tokio::test]
async fn warns_of_a_session_that_cannot_reach_zookeeper() {
    if harness::in_own_process().await {
        let zookeeper = ZooKeeper::start(1).await;
        assert_warns_of_a_session("zookeeper", &Proxy::start(zookeeper.addr(0))).await;
    }
}
