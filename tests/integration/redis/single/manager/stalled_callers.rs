//! A caller that gives up, or whose future is not polled, holds up no other caller. Work that
//! several calls depend on, such as reconnecting, runs in tasks of its own.

use std::future::IntoFuture as _;
use std::pin::pin;
use std::time::Instant;

use harness::{Mode, Proxy, Server, eventually, run};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::support::{
    LONG, SHORTLY, connect_with_timeout, kill_clients, ms, occupy, poll_once, setup_with_proxy,
    unprefixed,
};

/// The first request that waits subscribes to the messages of its connection.
#[tokio::test]
async fn waits_without_the_first_waiter_of_a_connection() {
    let server = Server::start().await;
    let locks = unprefixed().timeout(LONG).connect(server.url()).await.unwrap();
    let mut redis = server.connection().await;
    occupy(&mut redis, "busy", LONG).await;
    assert!(locks.lock("busy").await.unwrap_err().is_busy()); // requests skip `SET NX` from now on
    let mut first = pin!(locks.lock("busy").wait(LONG).into_future());
    poll_once(first.as_mut()).await;
    let second = timeout(SHORTLY, locks.lock("busy").wait(ms(300))).await.expect("the wait ends");
    assert!(second.unwrap_err().is_busy());
}

#[tokio::test]
async fn reconnects_without_the_first_caller() {
    let server = Server::start().await;
    let locks = connect_with_timeout(&server.url(), LONG).await;
    kill_clients(&mut server.connection().await).await;
    let mut first = pin!(locks.lock("a").wait(LONG).into_future());
    poll_once(first.as_mut()).await;
    let second = timeout(SHORTLY, locks.lock("b").wait(LONG)).await.expect("it connects");
    second.unwrap().release().await.unwrap();
}

/// Connecting takes several round trips, and goes on when its caller gives up.
#[tokio::test]
async fn reconnects_although_every_caller_gives_up_early() {
    let (_server, proxy, locks, _) = setup_with_proxy(LONG).await;
    proxy.to_client(Mode::Delay(ms(200)));
    proxy.cut();
    let mut keys = (0..).map(|n| format!("k{n}"));
    eventually("a request is granted within one round trip", SHORTLY * 4, async || {
        let request = timeout(ms(390), locks.lock(keys.next().unwrap()));
        request.await.is_ok_and(|outcome| outcome.is_ok())
    })
    .await;
}

/// A server that refuses writes may be replaced at any time, so its connections are, too.
#[tokio::test]
async fn reconnects_to_a_read_only_server_now_and_then() {
    let server = Server::start().await;
    let locks = connect_with_timeout(&server.url(), LONG).await;
    let mut redis = server.connection().await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    run(&mut redis, &format!("REPLICAOF 127.0.0.1 {}", silent.local_addr().unwrap().port())).await;
    let connections = async || {
        let info: String =
            redis::cmd("INFO").arg("stats").query_async(&mut redis.clone()).await.unwrap();
        let total = info.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
        total.unwrap().parse::<u32>().unwrap()
    };
    let before = connections().await;
    let began = Instant::now();
    while began.elapsed() < ms(1_000) {
        assert!(locks.lock("k").await.unwrap_err().is_unavailable());
    }
    let made = connections().await - before;
    assert!(made <= 15, "{made} connections in a second");
}

/// Requests that are not polled must not fill the buffer of the connection.
#[tokio::test]
async fn takes_a_lock_beside_hundreds_of_requests_that_are_not_polled() {
    let server = Server::start().await;
    let locks = connect_with_timeout(&server.url(), LONG).await;
    let request = |n| Box::pin(locks.lock(format!("k{n}")).into_future());
    let mut requests: Vec<_> = (0..300).map(request).collect();
    for request in &mut requests {
        poll_once(request.as_mut()).await;
    }
    let call = async { locks.lock("other").await?.release().await };
    timeout(SHORTLY, call).await.expect("the call is not held up").unwrap();
}

/// Attempts to connect are further apart than the timeout.
#[tokio::test]
async fn reconnects_under_load_with_a_short_timeout() {
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    let locks = unprefixed().timeout(ms(20)).connect_lazy(proxy.url()).unwrap();
    let is_served = async || !locks.lock("k").await.is_err_and(|error| error.is_unavailable());
    eventually("it connects", LONG, is_served).await;
    proxy.refuse();
    proxy.cut();
    let began = Instant::now();
    while !is_served().await {
        if began.elapsed() > ms(500) {
            proxy.accept();
        }
        assert!(began.elapsed() < SHORTLY * 4, "still not connected");
    }
}
