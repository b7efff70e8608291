//! What happens between locks: expired rows, silence, and connections that were forgotten.

use harness::{Postgres, Proxy};
use lock_runtime::{LockManager, postgres};
use tokio::time::sleep;

use super::{LEASES, WAITERS, client, count, prepare, release_all, take_all, until, url_through};
use crate::support::{PATIENCE, connect, ms, take_turn};

/// Returns a manager whose connections through a proxy are both open.
async fn behind_proxy() -> (Postgres, Proxy, LockManager) {
    let server = Postgres::start().await;
    let proxy = Proxy::start(server.addr());
    let locks = LockManager::connect(url_through(&proxy)).await.unwrap();
    drop(locks.lock("warm").await.unwrap());
    until(&client(&server.url()).await, LEASES, 0).await;
    (server, proxy, locks)
}

#[tokio::test]
async fn deletes_rows_after_their_minimum_hold() {
    let server = Postgres::start().await;
    let locks = connect(server.url()).await;
    let requests = (0..1_200).map(|n| locks.lock(format!("k{n}")).min_hold(ms(2_000)));
    release_all(take_all(requests).await).await;
    until(&client(&server.url()).await, LEASES, 0).await;
}

#[tokio::test]
async fn deletes_only_the_rows_of_dead_clients() {
    let (server, owner) = prepare(&[
        postgres::SCHEMA,
        "INSERT INTO lock_runtime.lease SELECT n, n, NULL, now() FROM generate_series(1, 3500) n",
        "UPDATE lock_runtime.lease SET expires_at = now() + '1h' WHERE key = '1'",
        "INSERT INTO lock_runtime.waiter (key, token, channel, poll_ms, alive_until) \
         VALUES (2, 'live', '', 1, now() + '1h'), (4, 'dead', '', 1, now())",
        "BEGIN; SELECT FROM lock_runtime.lease WHERE key = '3' FOR KEY SHARE",
    ])
    .await;
    let _locks = connect(server.url()).await;
    until(&owner, LEASES, 3).await;
    assert_eq!(count(&owner, "SELECT max(key::bigint) FROM lock_runtime.lease").await, 3);
    assert_eq!(count(&owner, WAITERS).await, 1);
}

#[tokio::test]
async fn sends_nothing_without_locks() {
    let (_server, proxy, _locks) = behind_proxy().await;
    sleep(ms(2_500)).await;
    let sent = proxy.sent_by_clients();
    sleep(ms(5_500)).await;
    assert_eq!(proxy.sent_by_clients(), sent);
}

#[tokio::test]
async fn runs_a_job_after_its_connections_were_forgotten() {
    let (_server, proxy, locks) = behind_proxy().await;
    sleep(ms(1_200)).await;
    proxy.forget_connections();
    take_turn(locks.lock("k")).await;
}

#[tokio::test]
async fn renews_a_lease_that_is_shorter_than_the_timeout() {
    let server = Postgres::start().await;
    let proxy = Proxy::start(server.addr());
    let builder = LockManager::builder().timeout(PATIENCE);
    let locks = builder.connect(url_through(&proxy)).await.unwrap();
    let guard = locks.lock("k").ttl(ms(8_000)).await.unwrap();
    proxy.until_sent("SELECT pg_backend_pid()").await; // the probe, on the watchdog's connection
    proxy.forget_connections();
    guard.run(sleep(ms(8_000))).await.unwrap();
}

/// `list` looks up each key that this returns.
#[tokio::test]
async fn finds_no_keys_whose_minimum_hold_is_over() {
    let (_server, owner) = prepare(&[
        postgres::SCHEMA,
        "SELECT lock_runtime.acquire_all('{k}', '{token}', '{t}', '{60000}', '{f}', '{NULL}', '', '0')",
        "SELECT lock_runtime.release('k', 'token', 0, false)",
    ])
    .await;
    assert_eq!(count(&owner, LEASES).await, 1);
    assert_eq!(count(&owner, "SELECT count(*) FROM lock_runtime.keys('')").await, 0);
}
