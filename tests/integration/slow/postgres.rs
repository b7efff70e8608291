//! Commits that take longer than the timeout, and logins of many round trips.

use std::time::Duration;

use futures_util::future::join_all;
use harness::{Disk, Mode, Postgres, Proxy};
use lock_runtime::LockManager;
use tokio::time::sleep;
use tokio_postgres::Client;

use crate::postgres::{client, count};
use crate::support::{Capture, LONG_TTL, PATIENCE, TIMEOUT, connect, ms, take_turn, wait_until};

/// Makes each commit that takes the lock `slow` last for this time. Like a flush, it cannot be cancelled.
async fn delay_commits(server: &Postgres, delay: Duration) -> Client {
    connect(server.url()).await.shutdown_within(PATIENCE).await;
    let trigger = format!(
        "CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS $$
         DECLARE until timestamptz := clock_timestamp() + interval '{} ms';
         BEGIN
           WHILE clock_timestamp() < until LOOP
             BEGIN PERFORM pg_sleep_until(until); EXCEPTION WHEN query_canceled THEN END;
           END LOOP;
           RETURN NULL;
         END $$;
         CREATE CONSTRAINT TRIGGER linger AFTER INSERT ON lock_runtime.lease INITIALLY DEFERRED
         FOR EACH ROW WHEN (NEW.key = 'slow') EXECUTE FUNCTION linger()",
        delay.as_millis()
    );
    let owner = client(&server.url()).await;
    owner.batch_execute(&trigger).await.unwrap();
    owner
}

#[tokio::test]
async fn keeps_locks_after_a_slow_commit_on_a_full_server() {
    let server = Postgres::start().await;
    let owner = delay_commits(&server, ms(2_500)).await;
    let proxy = Proxy::start(server.addr());
    let url = format!("postgres://postgres@{0},{0}/postgres", proxy.addr());
    let locks = LockManager::connect(url).await.unwrap();
    let held = locks.lock("held").ttl(ms(8_000)).wait(PATIENCE).await.unwrap();
    let probes =
        "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_backend_pid() --%'";
    wait_until("the watchdog has connected", async || count(&owner, probes).await > 0).await;
    proxy.refuse();
    drop(locks.lock("slow").await);
    held.run(sleep(held.remaining() + TIMEOUT)).await.unwrap();
}

#[tokio::test]
async fn never_names_a_call_as_its_own_rival() {
    let server = Postgres::start().await;
    delay_commits(&server, ms(1_500)).await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    sleep(TIMEOUT).await; // a call on an idle connection is repeated after its timeout
    if let Err(error) = locks.lock("slow").await {
        assert!(error.is_unavailable(), "{error}");
    }
}

#[tokio::test]
async fn frees_a_late_grant_at_a_shutdown() {
    let server = Postgres::start().await;
    let owner = delay_commits(&server, ms(4_000)).await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    assert!(locks.lock("slow").ttl(LONG_TTL).await.unwrap_err().is_unavailable());
    locks.shutdown_within(PATIENCE).await;
    // This waits for the commit.
    owner.batch_execute("BEGIN; LOCK TABLE lock_runtime.lease; COMMIT").await.unwrap();
    assert_eq!(count(&owner, "SELECT count(*) FROM lock_runtime.lease").await, 0);
}

/// The outage outlasts the manager's own release, so only a repetition can free the lock.
#[tokio::test]
async fn frees_an_unanswered_grant_at_a_shutdown_after_an_outage() {
    let Some(events) = Capture::in_own_process().await else { return };
    let server = Postgres::start().await;
    let (proxy, near) = (Proxy::start(server.addr()), connect(server.url()).await);
    let locks = connect(format!("postgres://postgres@{}/postgres", proxy.addr())).await;
    proxy.to_client(Mode::Hold);
    let call = tokio::spawn(locks.lock("k").ttl(LONG_TTL).into_future());
    wait_until("the lock is granted", async || near.holder("k").await.unwrap().is_some()).await;
    proxy.refuse();
    proxy.cut();
    assert!(call.await.unwrap().unwrap_err().is_unavailable());
    let failed = "a repeated release has failed";
    wait_until(failed, async || !events.containing(failed).is_empty()).await;
    proxy.to_client(Mode::Pass);
    proxy.accept();

    locks.shutdown_within(PATIENCE).await;

    assert!(events.containing("shut down with").is_empty(), "{events:?}");
    assert!(near.holder("k").await.unwrap().is_none());
}

/// A standby of a leader waits for days, and may have lost a poll at any time.
#[tokio::test]
async fn shuts_down_without_waiting_for_a_poll_that_was_lost_long_ago() {
    let Some(events) = Capture::in_own_process().await else { return };
    let server = Postgres::start().await;
    let (proxy, near) = (Proxy::start(server.addr()), connect(server.url()).await);
    let locks = connect(format!("postgres://postgres@{}/postgres", proxy.addr())).await;
    let _held = near.lock("queue").await.unwrap();
    let _waiter = tokio::spawn(locks.lock("queue").wait_forever().into_future());
    wait_until("it waits", async || near.waiters("queue").await.unwrap().unwrap().len() == 1).await;
    proxy.until_sent("queue").await;
    proxy.lose_reply_to("queue");
    for _poll in ["lost", "repeated"] {
        proxy.until_sent("queue").await;
    }
    sleep(ms(8_000)).await;
    // A poll that is in flight at the shutdown would be a recent acquire without a reply.
    proxy.until_sent("queue").await;
    locks.holder("other").await.unwrap();

    locks.shutdown_within(ms(6_000)).await;

    assert!(events.containing("shut down with").is_empty(), "{events:?}");
}

/// The flush of a new connection is quick here, so only the wait for a late reply shows that the server is slow.
#[tokio::test]
async fn serves_a_call_whose_commit_is_always_slow() {
    let server = Postgres::start().await;
    let owner = delay_commits(&server, ms(1_500)).await;
    // This commit can be cancelled, so each attempt has to make it anew.
    let linger = "CREATE OR REPLACE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql \
                  AS 'BEGIN PERFORM pg_sleep(2.5); RETURN NULL; END'";
    owner.batch_execute(linger).await.unwrap();
    let locks = LockManager::builder().timeout(TIMEOUT * 2).connect(server.url()).await.unwrap();
    take_turn(locks.lock("slow").wait(PATIENCE)).await;
}

#[tokio::test]
async fn keeps_its_connection_through_a_slow_flush() {
    let Some(events) = Capture::in_own_process().await else { return };
    let disk = Disk::new();
    let server = Postgres::start_on(&disk, &[]).await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    disk.delay_flushes(ms(2_000));
    take_turn(locks.lock("k").wait(PATIENCE)).await;
    assert!(!events.has("k", "abandoned"));
}

/// A hand-over usually lasts for two seconds, which is over before its notification arrives.
#[tokio::test]
async fn keeps_a_hand_over_for_a_waiter_with_late_replies() {
    let server = Postgres::start().await;
    let (proxy, near) = (Proxy::start(server.addr()), connect(server.url()).await);
    let url = format!("postgres://postgres@{}/postgres", proxy.addr());
    super::keeps_its_position(&LockManager::connect(url).await.unwrap(), &proxy, &near).await;
}

#[tokio::test]
async fn connects_although_the_login_takes_many_timeouts() {
    let server = Postgres::start().await;
    connect(server.url()).await;
    let proxy = Proxy::start(server.addr());
    proxy.to_client(Mode::Delay(ms(1_500)));
    let url =
        format!("postgres://postgres@{}/postgres?target_session_attrs=read-write", proxy.addr());
    LockManager::builder().timeout(ms(400)).connect(url).await.unwrap();
}

/// The first replacement loses the reply to its write. The lost acquire has never reached the server.
#[tokio::test]
async fn tries_a_second_replacement_and_then_shuts_down() {
    let Some(events) = Capture::in_own_process().await else { return };
    let server = Postgres::start().await;
    let proxy = Proxy::start(server.addr());
    let url = format!("postgres://postgres@{}/postgres", proxy.addr());
    let locks = LockManager::builder().timeout(TIMEOUT * 2).connect(url).await.unwrap();
    proxy.lose_reply_to("lock_runtime.flush()");
    proxy.forget_connections();
    take_turn(locks.lock("k").wait(PATIENCE)).await;
    locks.shutdown_within(PATIENCE).await;
    assert!(events.containing("shut down with").is_empty());
}

/// The waiter's request is built before the first late reply, and waits behind the batch that gets that reply.
#[tokio::test]
async fn allows_for_the_delay_in_a_poll_that_was_queued() {
    let server = Postgres::start().await;
    let (proxy, near) = (Proxy::start(server.addr()), connect(server.url()).await);
    let url = format!("postgres://postgres@{}/postgres", proxy.addr());
    let (slow, owner) = (LockManager::connect(url).await.unwrap(), client(&server.url()).await);
    let _held = near.lock("queue").await.unwrap();
    proxy.to_client(Mode::Delay(ms(3_000)));
    let start = |key| tokio::spawn(slow.lock(key).wait_forever().into_future());
    let _ahead = [start("direct"), start("batch")];
    wait_until("the batch has arrived", async || near.holder("batch").await.unwrap().is_some())
        .await;

    let _waiter = start("queue");

    let waiters = "SELECT count(*) FROM lock_runtime.waiter";
    wait_until("the waiter has joined", async || count(&owner, waiters).await == 1).await;
    assert_eq!(count(&owner, &format!("{waiters} WHERE poll_ms > 3000")).await, 1);
}

/// The batch has two kinds of call, whose commits together take longer than the limit.
#[tokio::test]
async fn takes_each_statement_of_a_batch_as_a_sign_of_life() {
    let Some(events) = Capture::in_own_process().await else { return };
    let server = Postgres::start().await;
    let owner = delay_commits(&server, ms(1_300)).await;
    let trigger = "CREATE CONSTRAINT TRIGGER each AFTER INSERT ON lock_runtime.lease INITIALLY DEFERRED \
                   FOR EACH ROW WHEN (NEW.key LIKE 'k%') EXECUTE FUNCTION linger()";
    owner.batch_execute(trigger).await.unwrap();
    let locks = LockManager::builder().timeout(TIMEOUT * 2).connect(server.url()).await.unwrap();
    let requests = [locks.lock("direct"), locks.lock("k1"), locks.lock("k2").shared()];
    join_all(requests.map(|request| take_turn(request.wait(PATIENCE)))).await;
    assert!(!events.has("k1", "abandoned") && !events.has("k2", "abandoned"));
}

/// The reply that ends the allowance still names the longer interval. Without notifications, a waiter that kept to it
/// would leave a free lock unused for seconds.
#[tokio::test]
async fn polls_as_usual_when_the_server_is_quick_again() {
    let server = Postgres::start().await;
    let (proxy, near) = (Proxy::start(server.addr()), connect(server.url()).await);
    let url = format!("postgres://postgres@{}/postgres", proxy.addr());
    let (slow, owner) = (LockManager::connect(url).await.unwrap(), client(&server.url()).await);
    let _held = near.lock("queue").ttl(LONG_TTL).await.unwrap();
    proxy.to_client(Mode::Delay(ms(2_500)));
    let _waiter = tokio::spawn(slow.lock("queue").wait_forever().into_future());
    let extended = "SELECT count(*) FROM lock_runtime.waiter WHERE poll_ms = 5000";
    wait_until("the interval is extended", async || count(&owner, extended).await == 1).await;

    proxy.to_client(Mode::Pass);

    // Each of these polls keeps the waiter alive for 15 seconds.
    let overdue = format!("{extended} AND alive_until < now() + interval '10.3 s'");
    wait_until("the interval is the usual one", async || {
        assert_eq!(count(&owner, &overdue).await, 0);
        count(&owner, extended).await == 0
    })
    .await;
}
