//! The records of `once`.

use harness::Postgres;
use lock_runtime::{LockManager, postgres};

use super::{RECORDS, prepare, run_once, until};

#[tokio::test]
async fn record_outlives_a_crash_with_asynchronous_commits() {
    let mut server =
        Postgres::start_with(&["wal_writer_delay=10s", "synchronous_commit=off"]).await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    run_once(&locks, "k").await.unwrap();
    server.restart().await;
    assert!(run_once(&locks, "k").await.unwrap_err().is_done());
}

#[tokio::test]
async fn sweeps_only_expired_records() {
    let (server, owner) = prepare(&[
        postgres::SCHEMA,
        "INSERT INTO lock_runtime.done SELECT n, now() FROM generate_series(1, 3500) n",
        "UPDATE lock_runtime.done SET expires_at = now() + '1h' WHERE key = '1'",
    ])
    .await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    until(&owner, RECORDS, 1).await;
    assert!(locks.record("1").await.unwrap().is_some());
}
