//! The records of `once`.

use harness::Postgres;
use lock_runtime::{LockManager, postgres};

use super::{RECORDS, client, prepare, run_once, until};
use crate::support::SOON;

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

/// Most pages have no wanted record at all, and in this collation, `A1` stands between `a0` and `a2`.
#[tokio::test]
async fn lists_records_over_many_pages() {
    let (server, _) = prepare(&[
        postgres::SCHEMA,
        r#"ALTER TABLE lock_runtime.done ALTER key TYPE text COLLATE "en-x-icu""#,
        "INSERT INTO lock_runtime.done SELECT letter || n, now() + '1h' \
         FROM generate_series(1, 2500) n, unnest('{a, A, b, z}'::text[]) letter",
    ])
    .await;
    let locks = LockManager::builder().timeout(SOON).connect(server.url()).await.unwrap();
    let expire = "UPDATE lock_runtime.done SET expires_at = now() WHERE key = 'z7'";
    client(&server.url()).await.batch_execute(expire).await.unwrap();
    for (prefix, expected) in [("", 9_999), ("a", 2_500), ("z", 2_499), ("c", 0), ("\0", 0)] {
        assert_eq!(locks.records(prefix).await.unwrap().len(), expected, "{prefix}");
    }
}
