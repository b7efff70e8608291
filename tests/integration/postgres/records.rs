//! The records of `once`.

use harness::Postgres;
use lock_runtime::{LockManager, LockRequest, postgres};

use super::{APP, RECORDS, VERSION_5, client, count, prepare, run_once, until, url_as};
use crate::support::{LONG_TTL, connect};

const VALUES: &str = "SELECT count(*) FROM lock_runtime.done_value";

fn replay(locks: &LockManager, key: &str) -> LockRequest {
    locks.lock(key).once(LONG_TTL * 5).replay()
}

async fn finish(locks: &LockManager, key: &str) {
    let guard = replay(locks, key).await.unwrap();
    guard.mark_done_with(&7);
    guard.release().await.unwrap();
}

#[tokio::test]
async fn record_outlives_a_crash_with_asynchronous_commits() {
    let mut server =
        Postgres::start_with(&["wal_writer_delay=10s", "synchronous_commit=off"]).await;
    let locks = connect(server.url()).await;
    run_once(&locks, "k").await.unwrap();
    finish(&locks, "v").await;
    server.restart().await;
    assert_eq!(replay(&locks, "v").await.unwrap_err().replayed(), Some(7));
    assert!(run_once(&locks, "k").await.unwrap_err().is_done());
}

#[tokio::test]
async fn sweeps_only_expired_records() {
    let (server, owner) = prepare(&[
        postgres::SCHEMA,
        "INSERT INTO lock_runtime.done SELECT n, now() FROM generate_series(1, 3500) n",
        "UPDATE lock_runtime.done SET expires_at = now() + '1h' WHERE key = '1'",
        "INSERT INTO lock_runtime.done_value SELECT key, expires_at, '7' FROM lock_runtime.done",
    ])
    .await;
    let locks = connect(server.url()).await;
    until(&owner, RECORDS, 1).await;
    assert!(locks.record("1").await.unwrap().is_some());
    assert_eq!(count(&owner, VALUES).await, 1);
}

#[tokio::test]
async fn keeps_a_record_of_version_5_and_shows_no_reader_a_value() {
    let reader = "CREATE ROLE reader LOGIN IN ROLE pg_read_all_data";
    let old = "INSERT INTO lock_runtime.done VALUES ('old', now() + '1h')";
    let (server, owner) = prepare(&[VERSION_5, APP, reader, old, postgres::SCHEMA]).await;
    let locks = connect(url_as(&server, "app")).await;
    finish(&locks, "new").await;
    assert_eq!(replay(&locks, "new").await.unwrap_err().replayed(), Some(7));
    assert!(replay(&locks, "old").await.unwrap_err().is_done());
    let reader = LockManager::builder().connect_lazy(url_as(&server, "reader")).unwrap();
    assert!(reader.record("new").await.unwrap().is_some());
    assert!(reader.record_value("new").await.is_err());

    assert!(locks.forget("new").await.unwrap());
    assert_eq!(count(&owner, VALUES).await, 0);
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
    let locks = connect(server.url()).await;
    let expire = "UPDATE lock_runtime.done SET expires_at = now() WHERE key = 'z7'";
    client(&server.url()).await.batch_execute(expire).await.unwrap();
    for (prefix, expected) in [("", 9_999), ("a", 2_500), ("z", 2_499), ("c", 0), ("\0", 0)] {
        assert_eq!(locks.records(prefix).await.unwrap().len(), expected, "{prefix}");
    }
}
