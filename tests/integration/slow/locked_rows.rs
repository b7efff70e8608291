//! Calls that find their PostgreSQL row locked by another transaction, after a slow period or before a short outage.

use std::time::Instant;

use harness::{Mode, Postgres, Proxy};
use lock_runtime::{LockGuard, LockManager};
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;

use crate::postgres::{client, url_through};
use crate::support::{LONG_TTL, PATIENCE, TIMEOUT, ms, take_turn};

/// Starts a server, and connects a manager through a proxy. The manager uses the default timeout, because these tests
/// measure time in multiples of `TIMEOUT`.
async fn setup() -> (Postgres, Proxy, LockManager) {
    let server = Postgres::start().await;
    let proxy = Proxy::start(server.addr());
    let locks = LockManager::connect(url_through(&proxy)).await.unwrap();
    (server, proxy, locks)
}

/// Takes the lock `k`, and locks its row in a transaction that stays open on the returned connection.
async fn lock_row(server: &Postgres, locks: &LockManager) -> (LockGuard, Client) {
    let held = locks.lock("k").ttl(LONG_TTL).wait(PATIENCE).await.unwrap();
    let other = client(&server.url()).await;
    other.batch_execute("BEGIN; SELECT FROM lock_runtime.lease FOR UPDATE").await.unwrap();
    (held, other)
}

/// Raises the limit for a reply to about eight timeouts. After one stall, the next quick reply would reset the limit.
/// After two, it stays raised for ten timeouts.
async fn stall_twice(proxy: &Proxy, locks: &LockManager) {
    for key in ["first", "second"] {
        proxy.to_server(Mode::Hold);
        let resume = async {
            sleep(TIMEOUT * 4).await;
            proxy.to_server(Mode::Pass);
        };
        tokio::join!(take_turn(locks.lock(key).wait_forever()), resume);
    }
}

/// The call should take one timeout. If it kept retrying up to the limit that the stalls have raised, it would take eight.
#[tokio::test]
async fn reports_a_locked_row_as_busy_soon_after_stalls() {
    let (server, proxy, locks) = setup().await;
    let _locked = lock_row(&server, &locks).await;
    stall_twice(&proxy, &locks).await;

    let began = Instant::now();
    let error = locks.lock("k").wait(ms(100)).await.unwrap_err();

    assert!(error.is_busy(), "{error}");
    assert!(began.elapsed() < TIMEOUT * 5, "the call took {:?}", began.elapsed());
}

/// Before it reports `Busy`, the call awaits the release of its unanswered attempt, which finds the row locked too.
#[tokio::test]
async fn ends_a_wait_in_time_although_its_cleanup_is_blocked() {
    let (server, proxy, locks) = setup().await;
    let _locked = lock_row(&server, &locks).await;
    stall_twice(&proxy, &locks).await;

    let (began, request) = (Instant::now(), proxy.until_sent("acquire_all"));
    proxy.to_client(Mode::Hold);
    let call = tokio::spawn(locks.lock("k").wait(TIMEOUT).into_future());
    request.await;
    proxy.cut();
    proxy.to_client(Mode::Pass);

    let error = call.await.unwrap().unwrap_err();
    assert!(error.is_busy(), "{error}");
    assert!(began.elapsed() < TIMEOUT * 5, "the call took {:?}", began.elapsed());
}

/// The open transaction stands for another client's slow commit. It stays open for three timeouts after the release
/// starts, so a release that gave up after one would fail.
#[tokio::test]
async fn retries_a_release_for_longer_after_stalls() {
    let (server, proxy, locks) = setup().await;
    let (held, other) = lock_row(&server, &locks).await;
    stall_twice(&proxy, &locks).await;

    let release = tokio::spawn(held.release());
    sleep(TIMEOUT * 3).await;
    other.batch_execute("COMMIT").await.unwrap();

    release.await.unwrap().unwrap();
}

/// The call cannot join the queue while the row is locked. The server replies all that time, so it is not down.
#[tokio::test]
async fn outlasts_a_short_outage_after_waiting_for_a_row() {
    let (server, proxy, locks) = setup().await;
    let (held, other) = lock_row(&server, &locks).await;
    let call = tokio::spawn(locks.lock("k").wait_forever().into_future());
    sleep(TIMEOUT * 6).await; // longer than the outage limit

    proxy.refuse();
    proxy.cut();
    sleep(TIMEOUT).await;
    proxy.accept();

    other.batch_execute("COMMIT").await.unwrap();
    drop(held);
    drop(timeout(PATIENCE, call).await.unwrap().unwrap().unwrap());
}
