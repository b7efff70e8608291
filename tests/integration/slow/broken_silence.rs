//! A store falls silent while a call is queued, and the connection breaks later. Both belong to the same outage.

use std::net::SocketAddr;
use std::time::Instant;

use harness::{Etcd, Mode, Postgres, Proxy, Server, ZooKeeper};
use lock_runtime::LockManager;
use tokio::time::{sleep, timeout};

use crate::support::{LONG_TTL, PATIENCE, TIMEOUT, connect, ms, wait_until};

/// A waiter gives up seven timeouts after its unanswered poll, which is two timeouts after this connection breaks.
async fn fails_a_waiter_at_the_usual_time(url_prefix: &str, server: SocketAddr) {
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
    ahead.abort(); // otherwise, a waiter on etcd or ZooKeeper would poll only after 20 seconds
    poll.await;
    sleep(TIMEOUT * 5).await;
    proxy.refuse();
    proxy.cut();
    let broken_since = Instant::now();

    assert!(timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap_err().is_unavailable());
    assert!(silent_since.elapsed() > TIMEOUT * 6, "the waiter has lost its extra time");
    assert!(broken_since.elapsed() < TIMEOUT * 9 / 2, "the outage limit has started again");
}

#[tokio::test]
async fn fails_a_waiter_on_redis_at_the_usual_time() {
    let server = Server::start().await;
    fails_a_waiter_at_the_usual_time("redis://", server.addr()).await;
}

#[tokio::test]
async fn fails_a_waiter_on_postgres_at_the_usual_time() {
    let server = Postgres::start().await;
    fails_a_waiter_at_the_usual_time("postgres://postgres@", server.addr()).await;
}

#[tokio::test]
async fn fails_a_waiter_on_etcd_at_the_usual_time() {
    let server = Etcd::start_alone(&[]).await;
    fails_a_waiter_at_the_usual_time("etcd://", server.addr(0)).await;
}

#[tokio::test]
async fn fails_a_waiter_on_zookeeper_at_the_usual_time() {
    let server = ZooKeeper::start_with(1, "").await;
    fails_a_waiter_at_the_usual_time("zookeeper://", server.addr(0)).await;
}
