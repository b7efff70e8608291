//! Behind a pooler, no request is on its way when a backend reports that it is idle.
//!
//! The harm of sending ahead shows only if the connection ends between two replies, so these tests count its cause.

use std::pin::pin;

use contract::internal::Options;
use futures_util::future::join_all;
use harness::{PgBouncer, Postgres};
use lock_runtime::{Key, LockError, LockManager, postgres};
use tokio::join;
use tokio::time::timeout;

use super::relay::Relay;
use crate::postgres::{APP, VERSION_6, prepare, release_all, take_all};
use crate::support::{
    LONG_TTL, PATIENCE, RENEWED_TTL, assert_fails, connect, ms, poll_once, take_turn,
};

async fn pooler_with_relay(server: &Postgres) -> (PgBouncer, Relay) {
    let logins = [("postgres", "pw"), ("app", "pw")];
    let pooler = PgBouncer::start_with_logins(server, &["*"], &logins).await;
    let relay = Relay::start(pooler.addr()).await;
    (pooler, relay)
}

/// Takes and releases several locks side by side, and lists them in between.
async fn burst(locks: &LockManager) {
    let guards = take_all((0..4).map(|n| locks.lock(format!("burst:{n}")))).await;
    assert_eq!(locks.list("burst:").await.unwrap().len(), 4);
    release_all(guards).await;
}

/// Makes one request of each kind, all at the same time.
async fn use_every_feature(locks: &LockManager) {
    let turns = join_all((0..3).map(|_| take_turn(locks.lock("hot").fenced().wait(PATIENCE))));
    let members = join_all((0..3).map(|_| take_turn(locks.lock("few").permits(2).wait(PATIENCE))));
    let record = async {
        let guard = locks.lock("once").once(LONG_TTL).replay().await.unwrap();
        guard.mark_done_with(&7);
        guard.release().await.unwrap();
        assert_eq!(locks.records("").await.unwrap().len(), 1);
        assert!(locks.forget("once").await.unwrap());
    };
    let inspection = async { locks.inspect("hot").await.unwrap() };
    join!(burst(locks), turns, members, record, inspection);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_nothing_ahead_in_a_busy_service() {
    let server = Postgres::start().await;
    let (_pooler, relay) = pooler_with_relay(&server).await;
    let locks = connect(relay.url_as("postgres:pw")).await;
    let plain = locks.lock("plain").ttl(RENEWED_TTL).await.unwrap();
    let member = locks.lock("member").shared().ttl(RENEWED_TTL).await.unwrap();

    // The migration, the sweeper, the listener, and both kinds of renewal.
    let paths = [
        "CREATE SCHEMA",
        "sweep($1)",
        "pg_backend_pid()\0", // the listener's; in the handshake and the probe, more text follows
        "* FROM lock_runtime.renew_all",
        "* FROM lock_runtime.renew_members",
    ];
    while !paths.iter().all(|sql| relay.count(sql) > 0) {
        use_every_feature(&locks).await;
    }
    release_all(vec![plain, member]).await;
    locks.shutdown_within(PATIENCE).await;

    assert_eq!(relay.sent_ahead(), 0);
}

/// The server sends an error before it is ready for the next request.
#[tokio::test]
async fn sends_nothing_ahead_after_errors() {
    let (server, owner) = prepare(&[postgres::SCHEMA, APP]).await;
    let (_pooler, relay) = pooler_with_relay(&server).await;
    let locks = connect(relay.url_as("app:pw")).await;
    let too_long: String = std::iter::repeat_with(fastrand::alphanumeric).take(9_000).collect();

    let (invalid, ()) = join!(locks.lock(too_long).into_future(), burst(&locks));
    assert!(matches!(invalid, Err(LockError::InvalidKey { .. })), "{invalid:?}");
    // This error comes when the statement is parsed.
    owner.batch_execute("REVOKE USAGE ON SCHEMA lock_runtime FROM app").await.unwrap();
    for refused in join_all(["a", "b", "c"].map(|key| locks.holder(key))).await {
        assert_fails(refused, "GRANT USAGE");
    }

    assert_eq!(relay.sent_ahead(), 0);
}

#[tokio::test]
async fn sends_nothing_ahead_for_callers_that_give_up() {
    let (server, owner) = prepare(&[postgres::SCHEMA]).await;
    let (_pooler, relay) = pooler_with_relay(&server).await;
    let locks = LockManager::connect(relay.url_as("postgres:pw")).await.unwrap();
    for millis in 0..20 {
        let _ = timeout(ms(millis), take_turn(locks.lock("dropped").wait(PATIENCE))).await;
    }

    // The table lock blocks the first connection. A new one can still write, so the manager gives up the first.
    owner.batch_execute("BEGIN; LOCK TABLE lock_runtime.lease").await.unwrap();
    let (call, look_up) = join!(locks.lock("late").into_future(), locks.holder("late"));
    assert!(call.unwrap_err().is_unavailable() && look_up.unwrap_err().is_unavailable());
    owner.batch_execute("ROLLBACK").await.unwrap();
    take_turn(locks.lock("late").wait(PATIENCE)).await;

    assert_eq!(relay.sent_ahead(), 0);
}

#[tokio::test]
async fn sends_nothing_ahead_after_a_refused_upgrade() {
    let (server, _) = prepare(&[VERSION_6, APP]).await;
    let (_pooler, relay) = pooler_with_relay(&server).await;
    burst(&connect(relay.url_as("app:pw")).await).await;
    assert!(relay.count("CREATE SCHEMA") > 0, "the upgrade was not tried");
    assert_eq!(relay.sent_ahead(), 0);
}

#[tokio::test]
async fn finds_the_pooler_although_the_role_has_our_name() {
    let same_name = "ALTER ROLE app SET application_name = 'shop'";
    let (server, _) = prepare(&[postgres::SCHEMA, APP, same_name]).await;
    let (_pooler, relay) = pooler_with_relay(&server).await;
    burst(&connect(relay.url_as("app:pw") + "&application_name=shop").await).await;
    assert_eq!(relay.sent_ahead(), 0);
}

#[tokio::test]
async fn assumes_a_pooler_if_the_settings_are_hidden() {
    let hide = "REVOKE SELECT ON pg_settings FROM PUBLIC";
    let (server, _) = prepare(&[postgres::SCHEMA, APP, hide]).await;
    let relay = Relay::start(server.addr()).await;
    burst(&connect(relay.url_as("app")).await).await;
    assert_eq!(relay.sent_ahead(), 0);
}

#[tokio::test]
async fn sends_ahead_on_a_direct_connection() {
    let server = Postgres::start().await;
    for option in ["", "&application_name=shop"] {
        let relay = Relay::start(server.addr()).await;
        burst(&connect(relay.url_as("postgres") + option).await).await;
        assert!(relay.sent_ahead() > 0, "{option}");
    }
}

#[tokio::test]
async fn serves_others_while_a_caller_is_not_polled() {
    let server = Postgres::start().await;
    let pooler = PgBouncer::start(&server).await;
    let locks = connect(pooler.url()).await;
    let mut neglected = pin!(locks.lock("neglected").into_future());
    poll_once(neglected.as_mut()).await;

    let other = timeout(PATIENCE / 2, take_turn(locks.lock("other"))).await;

    other.expect("the other call does not wait for the neglected one");
    neglected.await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn sends_nothing_ahead_during_a_slow_publication_check() {
    let slow = "CREATE VIEW public.pg_publication_tables AS \
                SELECT '' AS pubname, pg_sleep(2)::text AS schemaname";
    let first = "ALTER ROLE postgres SET search_path = public, pg_catalog";
    let (server, _) = prepare(&[slow, first]).await;
    let (_pooler, relay) = pooler_with_relay(&server).await;

    // The check takes two of this manager's timeouts.
    let locks = LockManager::connect(relay.url_as("postgres:pw")).await.unwrap();
    take_turn(locks.lock("k").wait(PATIENCE)).await;

    assert_eq!(relay.sent_ahead(), 0);
}

/// With a round trip for each kind of call, waiters would miss their turns on a slow server. An error in one transaction
/// must not affect the others of its batch.
#[tokio::test]
async fn takes_one_round_trip_for_a_batch() {
    let (server, _) = prepare(&[postgres::SCHEMA]).await;
    let (_pooler, relay) = pooler_with_relay(&server).await;
    let options = Options::new(PATIENCE);
    let store = lock_runtime_postgres::open(&relay.url_as("postgres:pw"), &options).unwrap();
    store.verify().await.unwrap();
    let locks = connect(server.url()).await;
    let _held = locks.lock("k").permits(2).await.unwrap();
    let (keys, before) = (["k", "invalid\0", "k", "free"].map(Key::from), relay.round_trips());

    // Each of these look-ups has a statement of its own.
    let members = join_all(keys.iter().map(|key| store.members(key))).await;

    let are_held: Vec<_> = members.into_iter().map(|all| !all.unwrap().is_empty()).collect();
    assert_eq!(are_held, [true, false, true, false]);
    assert_eq!((relay.round_trips() - before, relay.sent_ahead()), (1, 0));
}
