//! What a grant outlives: crashes, cancelled commits, restores.

use harness::Postgres;
use lock_runtime::store::StoreError;
use lock_runtime::{LockError, LockManager, postgres};

use super::{APP, client, count, prepare, setup, until, url_as};
use crate::support::{PATIENCE, connect, ms, wait_until};

#[tokio::test]
async fn leases_outlive_a_crash_with_asynchronous_commits() {
    const END: &str = "SELECT coalesce(max(extract(epoch FROM expires_at)), 0)::bigint";
    let end_of = |key| format!("{END} FROM lock_runtime.lease WHERE key = '{key}'");
    let lazy = "ALTER ROLE app SET synchronous_commit = off";
    let mut server = Postgres::start_with(&["wal_writer_delay=10s"]).await;
    let owner = client(&server.url()).await;
    owner.batch_execute(&format!("{}; {APP}; {lazy}", postgres::SCHEMA)).await.unwrap();
    let locks = connect(url_as(&server, "app")).await;
    let mut crash = async |key| {
        let end = count(&client(&server.url()).await, &end_of(key)).await;
        server.restart().await;
        let owner = client(&server.url()).await;
        assert!(count(&owner, &end_of(key)).await >= end, "the {key} lease is lost");
        owner
    };

    let _guard = locks.lock("granted").renew(false).await.unwrap();
    let owner = crash("granted").await;
    let _guard = locks.lock("renewed").ttl(ms(6_000)).await.unwrap();
    let end = count(&owner, &end_of("renewed")).await;
    wait_until("it is renewed", async || count(&owner, &end_of("renewed")).await > end).await;
    crash("renewed").await;
}

#[tokio::test]
async fn grant_is_unknown_unless_the_standby_confirms_it() {
    let (mut server, _) = prepare(&[
        postgres::SCHEMA,
        APP,
        "ALTER ROLE app SET synchronous_commit = local",
        "ALTER ROLE app SET client_min_messages = error",
        "ALTER SYSTEM SET synchronous_standby_names = 'absent'",
    ])
    .await;
    server.restart().await;
    let builder = LockManager::builder().timeout(PATIENCE);
    let locks = builder.connect(url_as(&server, "app")).await.unwrap();
    let request = tokio::spawn(locks.lock("k").into_future());
    let cancel = "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity \
                      WHERE wait_event = 'SyncRep'";
    until(&client(&server.url()).await, cancel, 1).await;
    let error = request.await.unwrap().unwrap_err();
    assert!(matches!(error, LockError::Unavailable { source: StoreError::Unknown(_), .. }));
    assert!(error.to_string().contains("standby"), "{error}");
}

#[tokio::test]
async fn fences_grow_after_a_restore() {
    let (server, locks) = setup().await;
    let owner = client(&server.url()).await;
    let next =
        async || locks.lock("k").fenced().wait(PATIENCE).await.unwrap().fence().unwrap().get();
    let before = next().await;
    owner.batch_execute("DELETE FROM lock_runtime.fence").await.unwrap();
    assert!(next().await > before);

    let guide = include_str!("../../../docs/reference/postgresql.md");
    let raise = &guide[guide.find("INSERT INTO lock_runtime.fence").unwrap()..];
    let raise = raise[..raise.find(';').unwrap()].replace(":floor", &(before * 2).to_string());
    owner.batch_execute(&raise).await.unwrap();
    assert!(next().await > before * 2);
}

#[tokio::test]
async fn reports_an_expired_lease_at_a_release_with_min_hold() {
    let (server, locks) = setup().await;
    let guard = locks.lock("k").min_hold(PATIENCE).await.unwrap();
    let expire = "UPDATE lock_runtime.lease SET expires_at = now()";
    client(&server.url()).await.batch_execute(expire).await.unwrap();
    assert!(matches!(guard.release().await, Err(LockError::Lost { .. })));
}
