//! A healthy server, and a client whose connections are out of date.

use harness::{Mode, Proxy, Server, eventually, run};
use lock_runtime::{Endpoint, LockError, LossCause};
use redis::{AsyncTypedCommands as _, Client};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::support::{
    EXPIRING_TTL, LONG, LONG_TTL, RENEWED_TTL, SHORTLY, TIMEOUT, clients, ms, next_renewal, setup,
    setup_with_proxy, unprefixed, wait_until_watched,
};

/// Both ways to a connection with RESP2, which does not report its end.
fn with_resp2(server: &Server) -> [Endpoint; 2] {
    [Client::open(server.url()).unwrap().into(), (server.url() + "?protocol=resp2").into()]
}

#[tokio::test]
async fn reports_a_loss_at_the_release_with_resp2() {
    let mut server = Server::start().await;
    for endpoint in with_resp2(&server) {
        let locks = unprefixed().connect(endpoint).await.unwrap();
        let guard = locks.lock("k").ttl(LONG).renew(false).await.unwrap();
        server.restart().await;
        let other = unprefixed().connect(server.url()).await.unwrap();
        let second = other.lock("k").await.unwrap();
        let released = guard.release().await;
        assert!(matches!(released, Err(LockError::Lost { .. })), "{released:?}");
        second.release().await.unwrap();
    }
}

#[tokio::test]
async fn stops_a_holder_after_a_restart_with_resp2() {
    let mut server = Server::start().await;
    for endpoint in with_resp2(&server) {
        let locks = unprefixed().connect(endpoint).await.unwrap();
        let guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
        wait_until_watched(&server).await;
        server.restart().await;
        assert_eq!(timeout(SHORTLY, guard.lost()).await, Ok(LossCause::Taken));
    }
}

#[tokio::test]
async fn subscribes_again_after_a_busy_server() {
    let (server, locks, mut redis) = setup().await;
    run(&mut redis, "CONFIG SET busy-reply-threshold 10").await;
    let _guard = locks.lock("k").await.unwrap();
    let mut hanging = server.connection().await;
    let script = tokio::spawn(async move {
        redis::cmd("EVAL").arg("while true do end").arg(0).exec_async(&mut hanging).await
    });
    eventually("the server is busy", SHORTLY, async || redis.ping().await.is_err()).await;
    assert!(locks.lock("k").fenced().wait(ms(90)).await.unwrap_err().is_unavailable());
    run(&mut redis, "SCRIPT KILL").await;
    script.await.unwrap().unwrap_err();

    let _waiter = tokio::spawn(locks.lock("k").wait(SHORTLY).into_future());
    let listens = async || clients(&mut redis).await.iter().any(|c| c.contains(" sub=1 "));
    eventually("the waiter has subscribed", SHORTLY, listens).await;
}

#[tokio::test]
async fn follows_a_name_to_the_new_master_without_a_wait() {
    let (old, new) = tokio::join!(Server::start(), Server::start());
    let name = Proxy::start(old.addr());
    let locks = unprefixed().connect(name.url()).await.unwrap();
    name.redirect_to(new.addr());
    run(&mut old.connection().await, &format!("REPLICAOF 127.0.0.1 {}", new.port())).await;
    locks.lock("k").await.unwrap().release().await.unwrap();
}

/// The attempt to connect that began in the black hole gets no reply, and outlasts the next lease.
#[tokio::test]
async fn keeps_the_first_lease_after_a_black_hole() {
    let (server, hole) = (Server::start().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let proxy = Proxy::start(server.addr());
    let locks = unprefixed().timeout(LONG).connect(proxy.url()).await.unwrap();
    let guard = locks.lock("first").ttl(EXPIRING_TTL).await.unwrap();
    proxy.redirect_to(hole.local_addr().unwrap());
    // `CLIENT KILL TYPE normal` could miss the watchdog's connection, which subscribes during its handshake.
    proxy.cut();
    assert_eq!(guard.lost().await, LossCause::Expired);

    proxy.redirect_to(server.addr());
    let guard = locks.lock("next").ttl(RENEWED_TTL).await.unwrap();
    next_renewal(&guard.lease()).await;
}

#[tokio::test]
async fn keeps_the_first_lease_after_lost_bytes() {
    // A request that has lost its reply stays in flight for as long as a lease lasts.
    let (_server, proxy, locks, _) = setup_with_proxy(RENEWED_TTL).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    proxy.both_ways(Mode::Lose);
    let (cause, ()) = tokio::join!(async move { guard.lost().await }, sleep(RENEWED_TTL * 2));
    assert_eq!(cause, LossCause::Expired);

    proxy.both_ways(Mode::Pass);
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    next_renewal(&guard.lease()).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "it reads `/proc`")]
async fn turns_tcp_keep_alive_on() {
    let server = Server::start().await;
    let _locks = unprefixed().connect(server.url()).await.unwrap();
    let port = format!(":{:04X}", server.port());
    eventually("a connection has a keep-alive timer", SHORTLY, async || {
        std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(|socket| {
            let fields: Vec<_> = socket.split_whitespace().collect();
            fields[2].ends_with(&port) && fields[5].starts_with("02:")
        })
    })
    .await;
}

/// A server that goes to sleep closes its connections, and a new one would wake it.
#[tokio::test]
async fn leaves_the_server_alone_without_locks() {
    let (_server, proxy, _locks, _) = setup_with_proxy(TIMEOUT).await;
    eventually("the manager is silent", SHORTLY * 3, async || {
        let before = proxy.sent_by_clients();
        proxy.cut();
        sleep(ms(3_000)).await;
        proxy.sent_by_clients() == before
    })
    .await;
}

/// The manager's thread connects when the first lock is held. Here, that attempt goes to an address that never replies.
#[tokio::test]
async fn renews_beside_an_attempt_to_connect_that_hangs() {
    let server = Server::start().await;
    let (entrance, silent) = (Proxy::start(server.addr()), Proxy::start(server.addr()));
    silent.both_ways(Mode::Hold);
    // The attempt outlasts the lease, so a renewal must not wait for it.
    let locks = unprefixed().timeout(SHORTLY * 4).connect(entrance.url()).await.unwrap();
    entrance.redirect_to(silent.addr());
    let attempt = silent.until_sent("HELLO");
    let guard = locks.lock("k").ttl(ms(6_000)).await.unwrap();
    attempt.await;
    entrance.redirect_to(server.addr());
    next_renewal(&guard.lease()).await;
    guard.release().await.unwrap();
}
