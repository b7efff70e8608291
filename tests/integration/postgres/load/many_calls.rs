//! Many calls at once.

use futures_util::future::try_join_all;
use harness::{PgBouncer, Postgres};
use lock_runtime::{LockManager, postgres};
use tokio::time::sleep;

use crate::postgres::{
    LEASES, MEMBERS, RECORDS, client, count, end_backends, prepare, release_all, run_once, setup,
    take_all, until,
};
use crate::support::{LONG_TTL, RENEWED_TTL, connect, ms, patient};

const SLOW_COMMITS: &[&str] = &["fsync=on", "commit_delay=5000", "commit_siblings=0"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_a_burst_with_few_commits() {
    let server = Postgres::start_with(SLOW_COMMITS).await;
    let (pooler, owner) = (PgBouncer::start(&server).await, client(&server.url()).await);
    for url in [server.url(), pooler.url()] {
        let locks = connect(url).await;
        let guards = take_all((0..1_000).map(|n| locks.lock(format!("k{n:0200}")).fenced())).await;
        let commits = "SELECT count(DISTINCT xmin::text) FROM lock_runtime.lease";
        assert!(count(&owner, commits).await < 100);
        release_all(guards).await;
        assert_eq!(count(&owner, LEASES).await, 0);
    }
}

async fn burst_beside_lease(burst: usize) {
    let (server, locks) = setup().await;
    let owner = client(&server.url()).await;
    let held = locks.lock("held").ttl(RENEWED_TTL).await.unwrap();
    let work = async {
        drop(take_all((0..burst).map(|n| locks.lock(format!("k{n}")).ttl(LONG_TTL))).await);
        until(&owner, LEASES, 1).await;
    };
    held.run(async { tokio::join!(work, sleep(RENEWED_TTL)) }).await.unwrap();
}

/// A batch has 256 requests, and as many releases are in flight in the background.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_a_lease_while_many_locks_come_and_go() {
    burst_beside_lease(600).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "nightly: 10,000 locks"]
async fn nightly_serves_large_bursts() {
    burst_beside_lease(10_000).await;
    burst_fenced(1_200).await;
    burst_into_group(1_200).await;
}

async fn burst_fenced(calls: i64) {
    let server = Postgres::start_with(SLOW_COMMITS).await;
    let connect = |_| patient().connect(server.url());
    let managers = try_join_all((0..12).map(connect)).await.unwrap();
    let requests = managers.iter().cycle().zip(0..calls);
    let _guards = take_all(requests.map(|(locks, n)| locks.lock(format!("k{n}")).fenced())).await;
    let fenced = "SELECT count(fence) FROM lock_runtime.lease";
    assert_eq!(count(&client(&server.url()).await, fenced).await, calls);
}

/// A statement draws up to 32 fences.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_fenced_bursts_of_many_managers() {
    burst_fenced(12 * 40).await;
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
    assert!(locks.lock("k").ttl(LONG_TTL).await.unwrap_err().is_unavailable());
    sleep(ms(2_000)).await; // the release finds nothing
    owner.batch_execute("SELECT pg_advisory_unlock(1)").await.unwrap();
    until(&owner, "SELECT count(*) FROM granted", 1).await;
    until(&owner, LEASES, 0).await;
}

#[tokio::test]
async fn scans_no_table_whose_statistics_say_it_is_empty() {
    let server = Postgres::start().await;
    let locks = connect(server.url()).await;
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
        let locks = connect(url).await;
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

async fn burst_into_group(calls: u32) {
    let server = Postgres::start_with(SLOW_COMMITS).await;
    let connect = |_| patient().connect(server.url());
    let managers = try_join_all((0..12).map(connect)).await.unwrap();
    let requests =
        managers.iter().cycle().take(calls as usize).map(|locks| locks.lock("k").permits(calls));
    let guards = take_all(requests).await;
    assert!(managers[0].lock("k").shared().await.unwrap_err().is_busy());
    release_all(guards).await;
    assert_eq!(count(&client(&server.url()).await, LEASES).await, 0);
}

/// A statement takes up to 32 requests for one key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admits_bursts_of_many_managers_to_one_group() {
    burst_into_group(12 * 40).await;
}
