//! Lost connections, lost replies, and stricter isolation.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use harness::{Mode, PgBouncer, Postgres, Proxy};
use lock_runtime::{LockManager, LossCause};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{WAITERS, client, count, set_read_only, setup, until, url_through};
use crate::support::{
    AT_ONCE, Capture, LONG_TTL, PATIENCE, RENEWED_TTL, connect, connect_with_timeout, ms,
    outlast_ttl, succeed_holder, take_turn, wait_until,
};

/// With the isolation level `serializable`, statements fail that are in each other's way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hides_serialization_failures() {
    let server = Postgres::start_with(&["default_transaction_isolation=serializable"]).await;
    let (inside, mut tasks) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    for _ in 0..4 {
        let locks = connect(server.url()).await;
        for _ in 0..8 {
            let (locks, inside) = (locks.clone(), Arc::clone(&inside));
            tasks.spawn(async move {
                for _ in 0..3 {
                    let guard = locks.lock("k").fenced().wait(LONG_TTL).await.unwrap();
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                    inside.fetch_sub(1, Ordering::SeqCst);
                    guard.release().await.unwrap();
                }
            });
        }
    }
    tasks.join_all().await;
}

#[tokio::test]
async fn serves_waiters_after_the_end_of_all_connections() {
    let (server, locks) = setup().await;
    let other = connect(server.url()).await;
    let owner = client(&server.url()).await;
    for _ in 0..3 {
        let guard = locks.lock("k").await.unwrap();
        let waiting = tokio::spawn(other.lock("k").wait(PATIENCE).into_future());
        until(&owner, WAITERS, 1).await;
        let end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
                   WHERE application_name LIKE 'lock-runtime:%'";
        assert!(count(&owner, end).await >= 2);
        let released = Instant::now();
        guard.release().await.unwrap();
        waiting.await.unwrap().unwrap().release().await.unwrap();
        assert!(released.elapsed() < AT_ONCE, "{:?}", released.elapsed());
    }
}

#[tokio::test]
async fn keeps_the_place_of_a_waiter_over_a_short_outage() {
    let (server, locks) = setup().await;
    let proxy = Proxy::start(server.addr());
    let far = LockManager::connect(url_through(&proxy)).await.unwrap();
    let owner = client(&server.url()).await;
    let guard = locks.lock("k").await.unwrap();
    let mut waiting = Vec::new();
    for (manager, waiters) in [(&far, 1), (&locks, 2)] {
        let request = manager.lock("k").ttl(ms(5_000)).wait(PATIENCE);
        waiting.push(tokio::spawn(request.into_future()));
        until(&owner, WAITERS, waiters).await;
    }
    proxy.until_sent("lock_runtime.acquire").await; // it receives notifications by now
    let poll = proxy.until_sent("lock_runtime.acquire");
    proxy.lose_reply_to("lock_runtime.acquire");
    poll.await;
    proxy.refuse();
    proxy.cut();
    proxy.to_client(Mode::Pass);
    sleep(ms(500)).await; // it tries to connect
    proxy.accept();
    let [first, second] = waiting.try_into().unwrap();
    guard.release().await.unwrap();
    let next = first.await.unwrap().unwrap();
    assert!(!second.is_finished());
    next.release().await.unwrap();
    second.await.unwrap().unwrap().release().await.unwrap();
}

/// A waiter whose poll had no reply gets its release repeated in the background, which must not pass the real one.
#[tokio::test]
async fn reports_no_loss_when_a_release_after_an_outage_is_slow() {
    let (server, locks) = setup().await;
    let (proxy, owner) = (Proxy::start(server.addr()), client(&server.url()).await);
    let far = LockManager::connect(url_through(&proxy)).await.unwrap();
    let holder = locks.lock("k").await.unwrap();
    let waiter = tokio::spawn(far.lock("k").wait_forever().into_future());
    until(&owner, WAITERS, 1).await;
    proxy.until_sent("lock_runtime.acquire").await;
    let poll = proxy.until_sent("lock_runtime.acquire");
    proxy.lose_reply_to("lock_runtime.acquire");
    poll.await;
    proxy.cut();
    proxy.to_client(Mode::Pass);
    holder.release().await.unwrap();
    let guard = waiter.await.unwrap().unwrap();

    // On a new runtime, the release has to connect first, so one poll does not send it.
    let released = tokio::task::spawn_blocking(|| {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let mut release = Box::pin(guard.release());
            assert!(futures_util::FutureExt::now_or_never(&mut release).is_none());
            sleep(ms(700)).await; // longer than the delay of the first repetition
            release.await
        })
    });
    released.await.unwrap().unwrap();
}

/// The server would otherwise keep each connection that was replaced.
#[tokio::test]
async fn opens_few_connections_while_statements_hang() {
    let server = Postgres::start().await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    let (owner, observer) = (client(&server.url()).await, client(&server.url()).await);
    let lock = "BEGIN; LOCK TABLE lock_runtime.lease IN ACCESS EXCLUSIVE MODE";
    owner.batch_execute(lock).await.unwrap();
    let (began, mut requests) = (Instant::now(), JoinSet::new());
    for n in 0..4 {
        let locks = locks.clone();
        requests.spawn(async move {
            // Twice as many timeouts as connections are allowed.
            while began.elapsed() < ms(12_000) {
                assert!(locks.lock(format!("k{n}")).await.unwrap_err().is_unavailable());
            }
        });
    }
    let connections =
        "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'lock-runtime:%'";
    let mut most = 0;
    while requests.try_join_next().is_none() {
        most = most.max(count(&observer, connections).await);
        sleep(ms(50)).await;
    }
    assert!(most <= 6, "{most} connections");
    requests.join_all().await;
    owner.batch_execute("ROLLBACK").await.unwrap();
    take_turn(locks.lock("k0").wait(PATIENCE)).await;
}

#[tokio::test]
async fn releases_a_lock_whose_grant_was_lost() {
    let (server, locks) = setup().await;
    let proxy = Proxy::start(server.addr());
    let far = LockManager::connect(url_through(&proxy)).await.unwrap();
    take_turn(far.lock("warm")).await;
    proxy.lose_reply_to("lock_runtime.acquire");
    let began = Instant::now();
    assert!(far.lock("k").await.unwrap_err().is_unavailable());
    take_turn(locks.lock("k").wait(PATIENCE)).await;
    assert!(began.elapsed() < PATIENCE, "the lock has expired");
    proxy.to_client(Mode::Pass);
    take_turn(far.lock("k").wait(PATIENCE)).await;
}

/// One request goes directly, and one batch of up to 256 follows it. The others wait in the queue.
#[tokio::test]
async fn cleans_up_only_the_sent_acquires_after_a_cut() {
    let Some(events) = Capture::in_own_process().await else { return };
    let server = Postgres::start().await;
    let proxy = Proxy::start(server.addr());
    let url = format!("postgres://postgres@{}/postgres", proxy.addr());
    let locks = connect_with_timeout(&url, PATIENCE).await;
    proxy.to_server(Mode::Hold);
    let lock = |number| locks.lock(format!("k{number}")).wait_forever().into_future();
    let calls: Vec<_> = (0..600).map(lock).map(tokio::spawn).collect();
    wait_until("all calls have begun", async || locks.stats().waiting == 600).await;

    proxy.cut();
    proxy.to_server(Mode::Pass);

    for call in calls {
        drop(call.await.unwrap().unwrap());
    }
    let abandoned = events.containing("abandoned").len();
    assert!((1..=257).contains(&abandoned), "{abandoned} acquires were cleaned up");
}

/// The pooler reports an error, as it does for a statement that was refused.
#[tokio::test]
async fn releases_a_lock_whose_grant_a_pooler_has_lost() {
    let (server, locks) = setup().await;
    let proxy = Proxy::start(server.addr());
    let pooler = PgBouncer::start_for(proxy.addr()).await;
    let far = connect(pooler.url()).await;
    take_turn(far.lock("warm")).await;
    proxy.lose_reply_to("lock_runtime.acquire");
    let request = tokio::spawn(far.lock("k").into_future());
    let owner = client(&server.url()).await;
    until(&owner, "SELECT count(*) FROM lock_runtime.lease WHERE key = 'k'", 1).await;
    proxy.to_client(Mode::Pass);
    proxy.cut();
    if let Ok(guard) = request.await.unwrap() {
        guard.release().await.unwrap(); // by a second attempt
    }
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}

#[tokio::test]
async fn holder_stops_at_its_deadline_without_replies_to_renewals() {
    let (server, locks) = setup().await;
    let proxy = Proxy::start(server.addr());
    let far = LockManager::connect(url_through(&proxy)).await.unwrap();
    let guard = far.lock("k").ttl(RENEWED_TTL).await.unwrap();
    proxy.both_ways(Mode::Hold);
    succeed_holder(&guard, locks.lock("k")).await.release().await.unwrap();
}

/// The clock of the database decides, not those of the clients.
#[tokio::test]
async fn lease_in_an_old_transaction_is_as_long_as_any() {
    let (server, locks) = setup().await;
    let database = client(&server.url()).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    // In a transaction, `now()` stands still.
    database.batch_execute("BEGIN; SELECT now()").await.unwrap();
    outlast_ttl(&guard).await;
    let taken = "SELECT (outcome = 'granted')::int::bigint FROM lock_runtime.acquire_all('{k}', '{x}', '{t}', '{1000}', '{f}', '{NULL}', '', '0')";
    assert_eq!(count(&database, taken).await, 0, "the lock was renewed");
    database.batch_execute("ROLLBACK").await.unwrap();
    guard.release().await.unwrap();
}

/// Providers do this to a database whose disk is full.
#[tokio::test]
async fn holder_stops_when_the_database_becomes_read_only() {
    let (server, locks) = setup().await;
    let owner = client(&server.url()).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    set_read_only(&owner, true).await;
    assert_eq!(guard.lost().await, LossCause::Expired);
    let error = locks.lock("k").await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("read-only"), "{error}");
    set_read_only(&owner, false).await;
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}
