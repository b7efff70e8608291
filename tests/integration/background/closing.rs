//! A shutdown closes the connections of a manager, although the application still has it.

use std::net::SocketAddr;
use std::sync::Arc;

use harness::{Cluster, Etcd, Postgres, Sentinels, Server, ZooKeeper, eventually, redlock_url};
use lock_runtime::LockManager;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use crate::postgres::client;
use crate::support::{SHORTLY, clients, ms, unprefixed};

/// Returns a manager that has opened each kind of connection: for calls, for waiters and for its own thread.
async fn used(url: &str) -> LockManager {
    let locks = unprefixed().timeout(SHORTLY).connect(url).await.unwrap();
    let guard = locks.lock("k").ttl(SHORTLY).wait(SHORTLY).await.unwrap();
    assert!(locks.lock("k").ttl(SHORTLY).wait(ms(300)).await.unwrap_err().is_busy());
    guard.release().await.unwrap();
    locks
}

/// Returns how many connections managers have to these servers.
async fn connections(servers: &[Server]) -> usize {
    let mut count = 0;
    for server in servers {
        let all = clients(&mut server.connection().await).await;
        // The connections to a sentinel have no name, but they are its only subscribers to two channels.
        count +=
            all.iter().filter(|it| it.contains("lock-runtime") || it.contains(" sub=2 ")).count();
    }
    count
}

async fn assert_closes(url: &str, open: impl AsyncFn() -> usize) {
    let locks = used(url).await;
    assert!(open().await > 0);
    locks.shutdown_within(SHORTLY).await;
    eventually("the connections are closed", SHORTLY, async || open().await == 0).await;
}

/// Starts a relay to a server. Returns its address, and a function that counts its open connections.
async fn relay(server: SocketAddr) -> (SocketAddr, impl AsyncFn() -> usize) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let open = Arc::new(());
    let counted = Arc::downgrade(&open);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let open = Arc::clone(&open);
            tokio::spawn(async move {
                let mut server = TcpStream::connect(server).await.unwrap();
                let _ = copy_bidirectional(&mut client, &mut server).await;
                drop(open);
            });
        }
    });
    (address, async move || counted.strong_count() - 1)
}

#[tokio::test]
async fn closes_the_connections_to_sentinels_and_their_master() {
    let sentinels = Sentinels::start("orders").await;
    let open =
        async || connections(sentinels.servers()).await + connections(sentinels.sentinels()).await;
    assert_closes(&sentinels.url(), open).await;
}

#[tokio::test]
async fn closes_the_connections_to_a_cluster() {
    let cluster = Cluster::start().await;
    assert_closes(&cluster.url(), async || connections(cluster.nodes()).await).await;
}

#[tokio::test]
async fn closes_the_connections_of_redlock() {
    let mut servers = Vec::new();
    for _ in 0..3 {
        servers.push(Server::builder().durable().start().await);
    }
    let url = redlock_url(servers.iter().map(Server::addr));
    assert_closes(&url, async || connections(&servers).await).await;
}

#[tokio::test]
async fn closes_the_connections_to_etcd() {
    let etcd = Etcd::start_alone(&[]).await;
    let (address, open) = relay(etcd.addr(0)).await;
    assert_closes(&format!("etcd://{address}"), open).await;
}

#[tokio::test]
async fn closes_the_connections_to_zookeeper() {
    let zookeeper = ZooKeeper::start(1).await;
    let (address, open) = relay(zookeeper.addr(0)).await;
    assert_closes(&format!("zookeeper://{address}"), open).await;
}

#[tokio::test]
async fn lets_a_test_drop_its_database_after_a_shutdown() {
    let server = Postgres::start().await;
    let owner = client(&server.url()).await;
    owner.batch_execute("CREATE DATABASE shop").await.unwrap();
    let locks = used(&format!("postgres://postgres@{}/shop", server.addr())).await;

    locks.shutdown_within(SHORTLY).await;

    owner.batch_execute("DROP DATABASE shop").await.unwrap();
}

#[tokio::test]
async fn closes_only_after_the_last_holder_has_released() {
    let servers = [Server::start().await];
    let locks = used(&servers[0].url()).await;
    let guard = locks.lock("k").ttl(ms(60_000)).await.unwrap();
    locks.shutdown_within(ms(0)).await;

    drop(guard);

    eventually("the connections are closed", SHORTLY, async || connections(&servers).await == 0)
        .await;
    let others = unprefixed().connect(servers[0].url()).await.unwrap();
    assert_eq!(others.holder("k").await.unwrap(), None);
    locks.shutdown_within(SHORTLY).await; // has nothing left to wait for
}
