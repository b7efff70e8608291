//! Rows that other transactions have locked.

use futures_util::future::join_all;
use harness::Postgres;
use lock_runtime::LossCause;
use tokio::time::sleep;

use super::{WAITERS, client, count, end_backends, release_all, setup, take_all, until};
use crate::support::{LONG_TTL, PATIENCE, RENEWED_TTL, ms, patient, take_turn};

#[tokio::test]
async fn uncommitted_release_affects_only_its_key() {
    let (server, locks) = setup().await;
    let operator = client(&server.url()).await;
    let mut guards = take_all((0..50).map(|n| locks.lock(format!("k{n}")).ttl(RENEWED_TTL))).await;
    let release = "BEGIN; SELECT lock_runtime.release(key, token, NULL, true) \
                   FROM lock_runtime.lease WHERE key = 'k0'";
    operator.batch_execute(release).await.unwrap();
    let waiting = tokio::spawn(locks.lock("k0").wait(LONG_TTL).into_future());

    assert_eq!(guards.remove(0).lost().await, LossCause::Expired);
    guards[0].run(sleep(ms(500))).await.unwrap();
    guards.extend(take_all((0..50).map(|n| locks.lock(format!("free{n}")).fenced())).await);
    release_all(guards).await;
    let error = locks.lock("k0").await.unwrap_err();
    assert!(error.is_busy() && error.to_string().contains("an open transaction"), "{error}");
    operator.batch_execute("COMMIT").await.unwrap();
    waiting.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn uncommitted_grant_affects_only_its_key() {
    let (server, locks) = setup().await;
    let operator = client(&server.url()).await;
    let take = "BEGIN; SELECT lock_runtime.acquire_all('{k7}', '{operator}', '{t}', '{60000}', '{f}', '{NULL}', '', '0')";
    operator.batch_execute(take).await.unwrap();
    let results = join_all((0..30).map(|n| locks.lock(format!("k{n}")).into_future())).await;
    for (n, result) in results.iter().enumerate() {
        assert_eq!(result.is_err(), n == 7, "{result:?}");
    }
}

#[tokio::test]
async fn hands_over_to_a_waiter_that_joins_during_the_release() {
    let (server, locks) = setup().await;
    let waiter = client(&server.url()).await;
    let mut guards = take_all((0..20).map(|n| locks.lock(format!("k{n}")))).await;
    let join = "BEGIN; SELECT lock_runtime.acquire_all('{k0}', '{waiter}', '{t}', '{60000}', '{f}', '{5000}', 'inbox', '0')";
    waiter.batch_execute(join).await.unwrap();
    let releasing = tokio::spawn(guards.remove(0).release());
    release_all(guards).await;
    waiter.batch_execute("COMMIT").await.unwrap();
    releasing.await.unwrap().unwrap();
    assert_eq!(&*locks.holder("k0").await.unwrap().unwrap().token, "waiter");
    until(&waiter, WAITERS, 0).await;
}

async fn take_fenced_batches(keys: usize) {
    let server = Postgres::start_with(&["deadlock_timeout=100ms"]).await;
    let connect = |_| patient().connect(server.url());
    let managers = join_all((0..6).map(connect)).await;
    let turns = managers.iter().map(|locks| locks.as_ref().unwrap()).enumerate();
    for _ in 0..4 {
        join_all(turns.clone().map(async |(own, locks)| {
            take_turn(locks.lock("k").fenced().wait(PATIENCE)).await;
            let batch = (0..keys).map(|n| locks.lock(format!("{own}:{n}")).fenced());
            release_all(take_all(batch).await).await;
        }))
        .await;
    }
    let owner = client(&server.url()).await;
    end_backends(&owner).await;
    assert_eq!(count(&owner, "SELECT sum(deadlocks)::bigint FROM pg_stat_database").await, 0);
}

/// A statement draws up to 32 fences.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fenced_requests_do_not_deadlock() {
    take_fenced_batches(40).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "nightly: 5,000 fenced locks"]
async fn nightly_fenced_requests_do_not_deadlock() {
    take_fenced_batches(200).await;
}

/// With the other order, this transaction and the request would wait for each other.
#[tokio::test]
async fn locks_the_lease_before_the_fence_slot() {
    let (server, locks) = setup().await;
    let other = client(&server.url()).await;
    let take = "BEGIN; SELECT lock_runtime.acquire_all('{k}', '{other}', '{t}', '{60000}', '{f}', '{NULL}', '', '0')";
    other.batch_execute(take).await.unwrap();
    let request = tokio::spawn(locks.lock("k").fenced().into_future());
    until(&other, "SELECT count(*) FROM pg_locks WHERE NOT granted", 1).await;
    let fence = "SET lock_timeout = 1; SELECT lock_runtime.next_fence('k'); COMMIT";
    other.batch_execute(fence).await.unwrap();
    assert!(request.await.unwrap().unwrap_err().is_busy());
}

/// The open transaction stands for a slow commit.
#[tokio::test]
async fn batch_with_a_grant_locks_no_row_of_another_holder() {
    let (server, locks) = setup().await;
    let guard = locks.lock("hot").await.unwrap();
    let other = client(&server.url()).await;
    let batch = "BEGIN; SELECT lock_runtime.acquire_all('{hot, new}', '{a, b}', '{t, t}', \
                 '{9000, 9000}', '{f, f}', '{1000, 1000}', 'inbox', '0')";
    other.batch_execute(batch).await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn queues_waiters_that_arrive_among_grants() {
    let (server, locks) = setup().await;
    let _guard = locks.lock("hot").await.unwrap();
    let key = |n| if n % 2 == 0 { format!("k{n}") } else { "hot".to_owned() };
    let request = |n| tokio::spawn(locks.lock(key(n)).wait(LONG_TTL).into_future());
    let _requests: Vec<_> = (0..40).map(request).collect();
    until(&client(&server.url()).await, WAITERS, 20).await;
}
