//! The promotion of a standby.

use std::time::Instant;

use harness::Postgres;
use lock_runtime::{LockManager, LossCause};
use tokio::time::{sleep, timeout};

use super::{client, until};
use crate::support::{LONG_TTL, PATIENCE, SHORTLY, draw_fence, ms, take_turn};

/// Starts a server with a standby, and returns the URL of both.
async fn start(is_synchronous: bool) -> (Postgres, Postgres, String) {
    let server = Postgres::start().await;
    let standby = server.start_standby().await;
    let owner = client(&server.url()).await;
    if is_synchronous {
        owner.batch_execute("ALTER SYSTEM SET synchronous_standby_names = '*'").await.unwrap();
        owner.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    }
    let states = if is_synchronous { "sync" } else { "async" };
    let following =
        format!("SELECT count(*) FROM pg_stat_replication WHERE sync_state = '{states}'");
    until(&owner, &following, 1).await;
    let (a, b) = (server.addr(), standby.addr());
    let url = format!("postgres://postgres@{a},{b}/postgres?target_session_attrs=read-write");
    (server, standby, url)
}

#[tokio::test]
async fn holder_keeps_its_lock_over_the_promotion_of_a_synchronous_standby() {
    keep_over_promotion(Postgres::kill).await;
}

/// The paused server still accepts connections, and is the first in the URL.
#[tokio::test]
async fn holder_keeps_its_lock_when_the_first_server_no_longer_replies() {
    keep_over_promotion(Postgres::pause).await;
}

async fn keep_over_promotion(stop: fn(&Postgres)) {
    let (server, standby, url) = start(true).await;
    let (locks, others) =
        (LockManager::connect(&*url).await.unwrap(), LockManager::connect(&*url).await.unwrap());
    let guard = locks.lock("k").fenced().ttl(ms(9_000)).await.unwrap();
    let fence = guard.fence().unwrap();
    stop(&server);
    standby.promote().await;
    let error = others.lock("k").wait(SHORTLY).await.unwrap_err();
    assert!(error.is_busy(), "{error}");
    guard.run(sleep(ms(9_000))).await.unwrap(); // renewed by the new server
    drop(guard);
    assert!(draw_fence(others.lock("k").wait(PATIENCE)).await > fence);
}

/// The next holder may begin before the loss is reported, but fences grow.
#[tokio::test]
async fn fences_grow_over_the_promotion_of_a_standby_that_lags_behind() {
    let (server, standby, url) = start(false).await;
    let locks = LockManager::connect(&*url).await.unwrap();
    take_turn(locks.lock("warm").fenced()).await;
    let replica = client(&standby.url()).await;
    until(&replica, "SELECT count(*) FROM pg_namespace WHERE nspname = 'lock_runtime'", 1).await;
    replica.batch_execute("ALTER SYSTEM SET primary_conninfo = ''").await.unwrap();
    replica.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    let owner = client(&server.url()).await;
    until(&owner, "SELECT count(*) FROM pg_stat_replication", 0).await;
    let guard = locks.lock("k").fenced().ttl(LONG_TTL).await.unwrap();
    let fence = guard.fence().unwrap();
    let own = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'lock-runtime:%'";
    until(&owner, own, 2).await; // the connection for renewals is there, too
    server.kill();
    standby.promote().await;
    let began = Instant::now();
    let next = LockManager::connect(&*url).await.unwrap();
    let next = next.lock("k").fenced().wait(PATIENCE).await.unwrap();
    assert!(began.elapsed() < PATIENCE && next.fence().unwrap() > fence);
    let cause = timeout(PATIENCE, guard.lost()).await.expect("the loss is reported");
    assert_eq!(cause, LossCause::Taken);
    next.release().await.unwrap();
}
