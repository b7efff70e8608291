//! When a queued call gives up on a store that has fallen silent.

use std::net::SocketAddr;
use std::time::Instant;

use harness::{Etcd, Mode, Postgres, Proxy, Server, ZooKeeper, run};
use lock_runtime::LockManager;
use tokio::time::{sleep, timeout};

use crate::postgres::{client, set_read_only};
use crate::support::{LONG_TTL, PATIENCE, TIMEOUT, connect, ms, unprefixed, wait_until};

const POSTGRES: &str = "postgres://postgres@";

/// Connects a manager with the default timeout.
async fn connect_through(proxy: &Proxy, url_prefix: &str) -> LockManager {
    let builder = unprefixed().connect_timeout(LONG_TTL);
    builder.connect(format!("{url_prefix}{}", proxy.addr())).await.unwrap()
}

/// A new call gives up five timeouts after its unanswered request, and a waiter seven timeouts after its unanswered
/// poll. This silence lasts for six timeouts.
async fn keeps_a_waiter_through_a_silence(url_prefix: &str, server: SocketAddr) {
    let (proxy, near) = (Proxy::start(server), connect(format!("{url_prefix}{server}")).await);
    let builder = unprefixed().timeout(ms(2_000));
    let locks = builder.connect(format!("{url_prefix}{}", proxy.addr())).await.unwrap();
    let held = near.lock("queue").ttl(LONG_TTL).await.unwrap();
    let waiter = tokio::spawn(locks.lock("queue").wait_forever().into_future());
    wait_until("it waits", async || near.waiters("queue").await.unwrap().unwrap().len() == 1).await;
    // The server has queued the call, but the longer limit applies only once the client has received that reply. The
    // next poll shows that it has.
    proxy.until_sent("queue").await;

    proxy.both_ways(Mode::Hold);
    sleep(ms(12_000)).await;
    proxy.both_ways(Mode::Pass);

    held.release().await.unwrap();
    drop(waiter.await.unwrap().unwrap());
}

#[tokio::test]
async fn keeps_a_waiter_through_a_silence_of_redis() {
    let server = Server::start().await;
    keeps_a_waiter_through_a_silence("redis://", server.addr()).await;
}

#[tokio::test]
async fn keeps_a_waiter_through_a_silence_of_postgres() {
    let server = Postgres::start().await;
    keeps_a_waiter_through_a_silence(POSTGRES, server.addr()).await;
}

/// This session keeps its silent connection for half a minute, and a waiter polls only every 20 seconds.
#[tokio::test]
async fn fails_a_waiter_soon_when_zookeeper_falls_silent() {
    let server = ZooKeeper::start_with(1, "").await;
    let (proxy, near) = (Proxy::start(server.addr(0)), connect(server.url()).await);
    let locks = connect_through(&proxy, "zookeeper://").await;
    let _held = near.lock("queue").await.unwrap();
    let waiter = tokio::spawn(locks.lock("queue").ttl(LONG_TTL).wait_forever().into_future());
    wait_until("it waits", async || near.waiters("queue").await.unwrap().unwrap().len() == 1).await;
    // Let the waiter set its watch. Otherwise, that request would get no reply, and the test would pass for that reason.
    sleep(ms(500)).await;

    proxy.both_ways(Mode::Lose);

    assert!(timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap_err().is_unavailable());
}

/// A waiter gives up seven timeouts after its unanswered poll: two of grace, and five of the outage limit. After
/// five timeouts, `fail_requests` replaces the silence with errors, which must not restart that count.
async fn keeps_the_outage_limit(
    url_prefix: &str,
    server: SocketAddr,
    fail_requests: impl AsyncFnOnce(&Proxy),
) {
    let (proxy, near) = (Proxy::start(server), connect(format!("{url_prefix}{server}")).await);
    let locks = connect_through(&proxy, url_prefix).await;
    let queued = async || near.waiters("queue").await.unwrap().unwrap().len();
    let _held = near.lock("queue").ttl(LONG_TTL).await.unwrap();
    let ahead = tokio::spawn(near.lock("queue").wait_forever().into_future());
    wait_until("the first call waits", async || queued().await == 1).await;
    let waiter = tokio::spawn(locks.lock("queue").ttl(LONG_TTL).wait_forever().into_future());
    wait_until("the second call waits", async || queued().await == 2).await;
    sleep(ms(1_000)).await; // for the waiter to receive the reply, and to set its watch

    let silent_since = Instant::now();
    let poll = proxy.until_sent("queue");
    proxy.to_server(Mode::Hold);
    // Removing the call ahead makes the waiter poll now. On etcd and ZooKeeper, its next poll is 20 seconds away.
    ahead.abort();
    poll.await;
    sleep(TIMEOUT * 5).await;
    fail_requests(&proxy).await;
    let failing_since = Instant::now();

    assert!(timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap_err().is_unavailable());
    assert!(silent_since.elapsed() > TIMEOUT * 6, "it gave up early, without its grace");
    assert!(failing_since.elapsed() < TIMEOUT * 9 / 2, "it gave up late: the limit has restarted");
}

async fn break_connections(proxy: &Proxy) {
    proxy.refuse();
    proxy.cut();
}

#[tokio::test]
async fn keeps_the_limit_after_a_break_on_redis() {
    let server = Server::start().await;
    keeps_the_outage_limit("redis://", server.addr(), break_connections).await;
}

#[tokio::test]
async fn keeps_the_limit_after_a_break_on_postgres() {
    let server = Postgres::start().await;
    keeps_the_outage_limit(POSTGRES, server.addr(), break_connections).await;
}

#[tokio::test]
async fn keeps_the_limit_after_a_break_on_etcd() {
    let server = Etcd::start_alone(&[]).await;
    keeps_the_outage_limit("etcd://", server.addr(0), break_connections).await;
}

#[tokio::test]
async fn keeps_the_limit_after_a_break_on_zookeeper() {
    let server = ZooKeeper::start_with(1, "").await;
    keeps_the_outage_limit("zookeeper://", server.addr(0), break_connections).await;
}

#[tokio::test]
async fn keeps_the_limit_after_a_late_error_from_redis() {
    let server = Server::start().await;
    let refuse_writes = async |proxy: &Proxy| {
        run(&mut server.connection().await, "CONFIG SET min-replicas-to-write 1").await;
        proxy.to_server(Mode::Pass);
    };
    keeps_the_outage_limit("redis://", server.addr(), refuse_writes).await;
}

#[tokio::test]
async fn keeps_the_limit_after_a_late_error_from_postgres() {
    let server = Postgres::start().await;
    let owner = client(&server.url()).await;
    let refuse_writes = async |proxy: &Proxy| {
        set_read_only(&owner, true).await;
        let is_read_only =
            async || owner.batch_execute("CREATE TEMP TABLE t (); DROP TABLE t").await.is_err();
        wait_until("the setting applies", is_read_only).await;
        proxy.to_server(Mode::Pass);
    };
    keeps_the_outage_limit(POSTGRES, server.addr(), refuse_writes).await;
}

/// This waiter polls only every five seconds. If it learned of the silence only then, it would fail after ten.
#[tokio::test]
async fn wakes_a_waiter_far_back_when_postgres_falls_silent() {
    const AHEAD: usize = 100;
    let server = Postgres::start().await;
    let (proxy, near) = (Proxy::start(server.addr()), connect(server.url()).await);
    let locks = connect_through(&proxy, POSTGRES).await;
    let _held = near.lock("far-back").ttl(LONG_TTL).await.unwrap();
    for _ in 0..AHEAD {
        tokio::spawn(near.lock("far-back").wait_forever().into_future());
    }
    let have_joined = async || near.waiters("far-back").await.unwrap().unwrap().len() == AHEAD;
    wait_until("the calls ahead wait", have_joined).await;
    let listening = proxy.until_sent("pg_notify");
    let waiter = tokio::spawn(locks.lock("far-back").ttl(LONG_TTL).wait_forever().into_future());
    listening.await;
    proxy.until_sent("far-back").await;
    // Replies come in order, so once a later lookup has its reply, the poll has one too.
    wait_until("a lookup succeeds", async || locks.holder("other").await.is_ok()).await;

    proxy.refuse();
    proxy.to_server(Mode::Hold);
    let silent_since = Instant::now();
    locks.holder("other").await.unwrap_err();

    assert!(timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap_err().is_unavailable());
    assert!(silent_since.elapsed() < TIMEOUT * 9, "it noticed the silence only at its own poll");
}

/// While a transaction locks the lease's row, no poll reports a position. Its reply still has to end a silence.
#[tokio::test]
async fn forgets_an_earlier_silence_while_a_row_is_locked() {
    let server = Postgres::start().await;
    let (proxy, near) = (Proxy::start(server.addr()), connect(server.url()).await);
    let (locks, owner) = (connect_through(&proxy, POSTGRES).await, client(&server.url()).await);
    let held = near.lock("queue").ttl(LONG_TTL).await.unwrap();
    let waiter = tokio::spawn(locks.lock("queue").ttl(LONG_TTL).wait_forever().into_future());
    wait_until("it waits", async || near.waiters("queue").await.unwrap().unwrap().len() == 1).await;
    proxy.until_sent("queue").await; // a poll, so the call has received its position
    owner.batch_execute("BEGIN; SELECT FROM lock_runtime.lease FOR UPDATE").await.unwrap();

    proxy.to_server(Mode::Hold);
    sleep(TIMEOUT * 3).await;
    proxy.to_server(Mode::Pass);
    sleep(TIMEOUT * 6).await; // if that silence still counted, the outage limit would be over now
    break_connections(&proxy).await;
    sleep(TIMEOUT).await;
    proxy.accept();

    owner.batch_execute("COMMIT").await.unwrap();
    held.release().await.unwrap();
    drop(timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap());
}
