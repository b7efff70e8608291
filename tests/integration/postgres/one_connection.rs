//! A database with one free connection, which the callers get. None is left for the manager's thread.

use std::thread;

use harness::{Postgres, without_runtime};
use lock_runtime::{LockManager, LossCause};

use super::{APP, prepare, url_as};
use crate::support::{LONG, LONG_TTL, PATIENCE, RENEWED_TTL, connect, ms, outlast_ttl, wait_until};

async fn start_full_server() -> Postgres {
    let limit = "ALTER ROLE app CONNECTION LIMIT 1";
    prepare(&[lock_runtime::postgres::SCHEMA, APP, limit]).await.0
}

async fn connect_to_full_server() -> (Postgres, LockManager) {
    let server = start_full_server().await;
    let locks = connect(url_as(&server, "app")).await;
    (server, locks)
}

#[tokio::test]
async fn renews_on_the_connection_of_a_caller_until_it_is_blocked() {
    let (_server, locks) = connect_to_full_server().await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    outlast_ttl(&guard).await;

    // This wait blocks the runtime of that connection.
    assert_eq!(without_runtime(guard.lost()), LossCause::Expired);
}

#[tokio::test]
async fn records_and_releases_for_a_dropped_guard() {
    let (_server, locks) = connect_to_full_server().await;
    let request = || locks.lock("k").ttl(LONG_TTL).once(LONG_TTL);
    let guard = request().await.unwrap();
    guard.mark_done();

    drop(guard);

    wait_until("the lock is free", async || locks.holder("k").await.unwrap().is_none()).await;
    assert!(request().await.unwrap_err().is_done());
}

/// The renewals wait in the queue of the blocked connection, and are withdrawn after 30 timeouts. They were never sent,
/// so no reply will ever show that the connection works.
#[tokio::test]
async fn serves_calls_again_after_a_long_block() {
    let (server, timeout) = (start_full_server().await, ms(200));
    let builder = LockManager::builder().timeout(timeout).connect_timeout(LONG);
    let locks = builder.connect(url_as(&server, "app")).await.unwrap();
    let guard = locks.lock("k").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();

    thread::sleep(RENEWED_TTL + timeout * 40);

    assert!(guard.release().await.unwrap_err().is_lost());
    locks.lock("k").wait(PATIENCE).await.unwrap().release().await.unwrap();
}
