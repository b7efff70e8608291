//! What many locks cost the server.

use std::time::Duration;

use harness::Postgres;
use tokio::time::sleep;

use crate::postgres::{LEASES, client, count, until};
use crate::support::{connect, ms};

/// Each statement that writes costs a flush of the disk.
async fn renew_together(leases: usize) {
    const SECONDS: i64 = 10;
    let server = Postgres::start_with(&["track_functions=all"]).await;
    let (locks, owner) = (connect(server.url()).await, client(&server.url()).await);
    let mut guards = Vec::new();
    for number in 0..leases {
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
    until(&owner, LEASES, 0).await;
}

/// A batch has 256 renewals. Up to 600 leases get a routine renewal before their backstop is due.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renews_many_leases_together() {
    renew_together(900).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "nightly: 3,000 leases"]
async fn nightly_renews_thousands_of_leases_together() {
    renew_together(3_000).await;
}
