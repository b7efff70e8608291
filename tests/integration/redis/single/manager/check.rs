//! `LockManager::check` on a server that grants no locks, and the traces that it leaves.

use harness::{Mode, Proxy, Server, eventually, run};
use redis::AsyncTypedCommands as _;
use tokio::time::timeout;

use crate::support::{
    Capture, SHORTLY, connect_restricted, drop_at, ms, setup, setup_with_proxy, unprefixed,
    wait_until_absent,
};

#[tokio::test]
async fn fails_while_the_server_refuses_writes() {
    let (_server, locks, mut redis) = setup().await;
    let master = Server::start().await;
    let follow = format!("REPLICAOF 127.0.0.1 {}", master.port());
    for (refuse, accept) in [
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"),
        ("CONFIG SET min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0"),
        ("ACL SETUSER default -set", "ACL SETUSER default +set"),
        (&follow, "REPLICAOF NO ONE"),
    ] {
        assert_eq!(locks.holder("k").await.unwrap(), None);
        run(&mut redis, refuse).await;
        let error = locks.check().await.expect_err(refuse);
        assert!(error.is_unavailable(), "{refuse}: {error}");
        run(&mut redis, accept).await;
        eventually(accept, SHORTLY, async || locks.check().await.is_ok()).await;
    }
}

#[tokio::test]
async fn stores_nothing_with_the_permissions_of_the_guide() {
    let server = Server::start().await;
    let locks = connect_restricted(&server, "").await;
    locks.check().await.unwrap();
    assert_eq!(server.connection().await.keys("*").await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn tries_again_after_a_broken_connection() {
    let (_server, proxy, locks, _) = setup_with_proxy(SHORTLY).await;
    proxy.to_server(Mode::Delay(ms(200)));
    let sent = proxy.until_sent("{check}");
    let cut = async {
        sent.await;
        proxy.cut();
    };
    let (checked, ()) = tokio::join!(locks.check(), cut);
    checked.unwrap();
}

#[tokio::test]
async fn releases_the_lock_of_a_dropped_check() {
    let server = Server::start().await;
    let (proxy, mut redis) = (Proxy::start(server.addr()), server.connection().await);
    connect_restricted(&server, "").await;
    let url = proxy.url_as("app", "secret");
    let locks = unprefixed().timeout(SHORTLY).connect(url).await.unwrap();
    proxy.to_client(Mode::Hold);
    let mut keys = Vec::new();
    let is_taken = async || {
        keys = redis.keys("*").await.unwrap();
        !keys.is_empty()
    };
    drop_at(locks.check(), eventually("the lock is taken", SHORTLY, is_taken)).await;
    redis.persist(&keys[0]).await.unwrap(); // only a release can remove it now
    proxy.to_client(Mode::Pass);
    wait_until_absent(&mut redis, &keys[0], SHORTLY).await;
}

#[tokio::test]
async fn counts_and_logs_nothing_even_in_an_outage() {
    if !harness::in_own_process().await {
        return;
    }
    let server = Server::start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    let (before, events) = (locks.stats(), Capture::install());

    locks.check().await.unwrap();
    server.pause();
    assert!(timeout(SHORTLY, locks.check()).await.unwrap().unwrap_err().is_unavailable());
    server.resume();
    locks.shutdown_within(SHORTLY * 4).await;

    assert_eq!(locks.stats(), before);
    // These are news about the server and its connections, and not about the check.
    let others = [
        "the server is slow",
        "the server can be reached again",
        "a connection without replies was not replaced",
        "the manager's thread tries a caller's connection",
    ];
    let mut events = events.containing("");
    events.retain(|event| !others.contains(&event.message()));
    assert!(events.is_empty(), "{events:?}");
}
