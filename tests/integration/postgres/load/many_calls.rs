//! Many calls at once.

use futures_util::future::try_join_all;
use harness::{PgBouncer, Postgres};
use lock_runtime::{LockManager, postgres};
use tokio::time::sleep;

use crate::postgres::{
    LEASES, MEMBERS, RECORDS, client, count, end_backends, prepare, release_all, run_once, setup,
    take_all, until,
};
use crate::support::{SOON, ms};

const SLOW_COMMITS: &[&str] = &["fsync=on", "commit_delay=5000", "commit_siblings=0"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_a_burst_with_few_commits() {
    let server = Postgres::start_with(SLOW_COMMITS).await;
    let (pooler, owner) = (PgBouncer::start(&server).await, client(&server.url()).await);
    for url in [server.url(), pooler.url()] {
        let locks = LockManager::connect(url).await.unwrap();
        let guards = take_all((0..1_000).map(|n| locks.lock(format!("k{n:0200}")).fenced())).await;
        let commits = "SELECT count(DISTINCT xmin::text) FROM lock_runtime.lease";
        assert!(count(&owner, commits).await < 100);
        release_all(guards).await;
        assert_eq!(count(&owner, LEASES).await, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_a_lease_while_ten_thousand_locks_come_and_go() {
    let (server, locks) = setup().await;
    let owner = client(&server.url()).await;
    let held = locks.lock("held").ttl(ms(3_000)).await.unwrap();
    let burst = async {
        drop(take_all((0..10_000).map(|n| locks.lock(format!("k{n}")).ttl(SOON * 60))).await);
        until(&owner, LEASES, 1).await;
    };
    held.run(async { tokio::join!(burst, sleep(ms(3_000))) }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_fenced_bursts_of_many_managers() {
    let server = Postgres::start_with(SLOW_COMMITS).await;
    let connect = |_| LockManager::builder().timeout(SOON).connect(server.url());
    let managers = try_join_all((0..12).map(connect)).await.unwrap();
    let requests = managers.iter().cycle().zip(0..1_200);
    let _guards = take_all(requests.map(|(locks, n)| locks.lock(format!("k{n}")).fenced())).await;
    let fenced = "SELECT count(fence) FROM lock_runtime.lease";
    assert_eq!(count(&client(&server.url()).await, fenced).await, 1_200);
}

/// The trigger stands for a commit that hangs, which cannot be cancelled either.
#[tokio::test]
async fn releases_a_grant_that_commits_after_its_release() {
    let hang = "
        CREATE TABLE granted (); SELECT pg_advisory_lock(1);
        CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0 AS $$ BEGIN
          INSERT INTO public.granted DEFAULT VALUES;
          LOOP
            BEGIN
              PERFORM pg_advisory_xact_lock(1);
              RETURN NULL;
            EXCEPTION WHEN query_canceled THEN END;
          END LOOP;
        END $$;
        CREATE TRIGGER hang AFTER INSERT ON lock_runtime.lease FOR EACH ROW EXECUTE FUNCTION hang()";
    let (server, owner) = prepare(&[postgres::SCHEMA, hang]).await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    assert!(locks.lock("k").ttl(SOON * 100).await.unwrap_err().is_unavailable());
    sleep(ms(2_000)).await; // the release finds nothing
    owner.batch_execute("SELECT pg_advisory_unlock(1)").await.unwrap();
    until(&owner, "SELECT count(*) FROM granted", 1).await;
    until(&owner, LEASES, 0).await;
}

#[tokio::test]
async fn scans_no_table_whose_statistics_say_it_is_empty() {
    let server = Postgres::start().await;
    let locks = LockManager::builder().timeout(SOON).connect(server.url()).await.unwrap();
    let owner = client(&server.url()).await;
    let _held = locks.lock("held").await.unwrap();
    owner.batch_execute("VACUUM ANALYZE lock_runtime.lease, lock_runtime.waiter").await.unwrap();
    release_all(take_all((0..1_000).map(|n| locks.lock(format!("k{n}")).fenced())).await).await;
    end_backends(&owner).await;
    let read = "SELECT sum(seq_tup_read + idx_tup_fetch)::bigint FROM pg_stat_user_tables";
    let read = count(&owner, read).await;
    assert!((1_000..20_000).contains(&read), "{read} rows");
}

/// On one thread, the calls arrive together however slow the machine is.
#[tokio::test]
async fn serves_a_burst_of_mixed_calls_with_few_commits() {
    let server = Postgres::start_with(SLOW_COMMITS).await;
    let (pooler, owner) = (PgBouncer::start(&server).await, client(&server.url()).await);
    for url in [server.url(), pooler.url()] {
        let locks = LockManager::builder().timeout(SOON).connect(url).await.unwrap();
        let transactions = "SELECT txid_current()";
        let before = count(&owner, transactions).await;
        let call = async |n| match n % 3 {
            0 => run_once(&locks, format!("k{n}")).await,
            1 => locks.lock(format!("k{n}")).permits(2).await?.release().await,
            _ => locks.lock("catalogue").shared().await?.release().await,
        };
        try_join_all((0..900).map(call)).await.unwrap();
        assert!(count(&owner, transactions).await - before < 150);
        assert_eq!(count(&owner, RECORDS).await, 300);
        assert_eq!(count(&owner, LEASES).await + count(&owner, MEMBERS).await, 0);
        owner.batch_execute("DELETE FROM lock_runtime.done").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admits_bursts_of_many_managers_to_one_group() {
    let server = Postgres::start_with(SLOW_COMMITS).await;
    let connect = |_| LockManager::builder().timeout(SOON).connect(server.url());
    let managers = try_join_all((0..12).map(connect)).await.unwrap();
    let requests = managers.iter().cycle().take(1_200).map(|locks| locks.lock("k").permits(1_200));
    let guards = take_all(requests).await;
    assert!(managers[0].lock("k").shared().await.unwrap_err().is_busy());
    release_all(guards).await;
    assert_eq!(count(&client(&server.url()).await, LEASES).await, 0);
}
