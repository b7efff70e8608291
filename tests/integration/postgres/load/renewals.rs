//! What many locks cost the server.

use std::time::Duration;

use harness::{Postgres, eventually};
use lock_runtime::LockManager;
use tokio::time::sleep;

use crate::postgres::{client, count};
use crate::support::{SOON, ms};

/// Each statement that writes costs a flush of the disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renews_thousands_of_leases_together() {
    const SECONDS: i64 = 10;
    let server = Postgres::start_with(&["track_functions=all"]).await;
    let (locks, owner) =
        (LockManager::connect(server.url()).await.unwrap(), client(&server.url()).await);
    let mut guards = Vec::new();
    for number in 0..3_000 {
        guards.push(locks.lock(format!("k{number}")).ttl(ms(10_000)).await.unwrap());
    }
    let renewals = "SELECT coalesce(sum(calls), 0)::bigint FROM pg_stat_user_functions \
                    WHERE funcname = 'renew_all'";
    let before = count(&owner, renewals).await;
    sleep(Duration::from_secs(SECONDS.unsigned_abs())).await;
    let renewals = count(&owner, renewals).await - before;
    assert!((1..=2 * SECONDS).contains(&renewals), "{renewals} statements in {SECONDS} s");
    assert!(guards.iter().all(|guard| !guard.is_lost()));
    drop(guards);
    let left = "SELECT count(*) FROM lock_runtime.lease";
    eventually("all are released", SOON * 4, async || count(&owner, left).await == 0).await;
}
