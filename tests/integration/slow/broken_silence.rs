//! A store falls silent while a call is queued, and the connection breaks later. Both belong to the same outage.

use std::net::SocketAddr;
use std::time::Instant;

use harness::{Etcd, Mode, Postgres, Proxy, Server, ZooKeeper};
use lock_runtime::LockManager;
use tokio::time::{sleep, timeout};

use crate::support::{LONG_TTL, PATIENCE, TIMEOUT, connect, ms, wait_until};

/// A waiter gives up seven timeouts after its unanswered poll: two of extra time, and five of the outage limit.
/// Breaking the connection after five timeouts must not restart that count.
async fn keeps_the_outage_limit(url_prefix: &str, server: SocketAddr) {
    let (proxy, near) = (Proxy::start(server), connect(format!("{url_prefix}{server}")).await);
    let builder = LockManager::builder().connect_timeout(LONG_TTL);
    let locks = builder.connect(format!("{url_prefix}{}", proxy.addr())).await.unwrap();
    let queued = async || near.waiters("queue").await.unwrap().unwrap().len();
    let _held = near.lock("queue").ttl(LONG_TTL).await.unwrap();
    let ahead = tokio::spawn(near.lock("queue").wait_forever().into_future());
    wait_until("the first call waits", async || queued().await == 1).await;
    let waiter = tokio::spawn(locks.lock("queue").ttl(LONG_TTL).wait_forever().into_future());
    wait_until("the second call waits", async || queued().await == 2).await;
    sleep(ms(1_000)).await; // for the waiter to receive the reply, and to set its watch

    let silent_since = Instant::now();
    proxy.to_server(Mode::Hold);
    let poll = proxy.until_sent("queue");
    // Removing the call ahead makes the waiter poll now. On etcd and ZooKeeper, its next poll is 20 seconds away.
    ahead.abort();
    poll.await;
    sleep(TIMEOUT * 5).await;
    proxy.refuse();
    proxy.cut();
    let broken_since = Instant::now();

    assert!(timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap_err().is_unavailable());
    assert!(silent_since.elapsed() > TIMEOUT * 6, "it gave up early, without its extra time");
    assert!(broken_since.elapsed() < TIMEOUT * 9 / 2, "it gave up late: the limit has restarted");
}

#[tokio::test]
async fn keeps_the_outage_limit_after_a_break_on_redis() {
    let server = Server::start().await;
    keeps_the_outage_limit("redis://", server.addr()).await;
}

#[tokio::test]
async fn keeps_the_outage_limit_after_a_break_on_postgres() {
    let server = Postgres::start().await;
    keeps_the_outage_limit("postgres://postgres@", server.addr()).await;
}

#[tokio::test]
async fn keeps_the_outage_limit_after_a_break_on_etcd() {
    let server = Etcd::start_alone(&[]).await;
    keeps_the_outage_limit("etcd://", server.addr(0)).await;
}

#[tokio::test]
async fn keeps_the_outage_limit_after_a_break_on_zookeeper() {
    let server = ZooKeeper::start_with(1, "").await;
    keeps_the_outage_limit("zookeeper://", server.addr(0)).await;
}
