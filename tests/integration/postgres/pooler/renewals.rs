//! Renewals keep up behind a pooler, where each transaction takes a round trip, and may have to wait for a backend.

use std::sync::OnceLock;

use contract::internal::Options;
use futures_util::future::join_all;
use harness::{PgBouncer, Postgres, Proxy};
use lock_runtime::store::{Limit, Owned, Renewal, Store};
use lock_runtime::{LockManager, LossCause, postgres};
use tokio::join;
use tokio::runtime::Runtime;
use tokio::task::spawn_blocking;

use super::command;
use super::relay::Relay;
use crate::postgres::{client, prepare, until, url_through};
use crate::support::{
    LONG_TTL, PATIENCE, RENEWED_TTL, SHORTLY, connect, next_renewal, outlast_ttl, wait_until,
    woken_within,
};

/// What a manager sends each second while it holds a lock.
const PROBE: &str = "SELECT pg_backend_pid()";

/// Makes the manager behind `proxy` see that its backend changes, as it does in a pool with other clients. The manager
/// has to hold a lock. `RECONNECT` replaces the backends that no client keeps, so in session mode, it changes nothing.
async fn change_backends(pooler: &PgBouncer, proxy: &Proxy) {
    // The first probe shows that the handshake is over.
    proxy.until_sent(PROBE).await;
    command(pooler, "RECONNECT").await;
    // Probes are sent one at a time, so the second shows that the manager has handled the reply to the first.
    proxy.until_sent(PROBE).await;
    proxy.until_sent(PROBE).await;
}

async fn renew(store: &dyn Store, lease: &Renewal) -> Owned {
    let owned = OnceLock::new();
    let report = |_, result: Result<Owned, _>| owned.set(result.unwrap()).unwrap();
    store.renew(std::slice::from_ref(lease), &report).await;
    owned.into_inner().unwrap()
}

/// Leases of different ages are renewed by separate requests, and a late renewal is repeated. The test calls the store
/// itself, because a manager would need seconds of delay to make these requests at once.
#[tokio::test]
async fn shares_a_statement_among_the_renewals_that_wait() {
    let server = Postgres::start().await;
    let pooler = PgBouncer::start(&server).await;
    let (relay, locks) = (Relay::start(pooler.addr()).await, connect(server.url()).await);
    let (mut guards, mut leases) = (Vec::new(), Vec::new());
    for (number, limit) in [Limit::ONE, Limit::SHARED].repeat(10).into_iter().enumerate() {
        let key = format!("k{number}");
        let request = locks.lock(&*key).ttl(LONG_TTL);
        let guard = if limit == Limit::ONE { request } else { request.shared() }.await.unwrap();
        let mut lease = Renewal::new(key.into(), guard.lease().token().unwrap(), LONG_TTL);
        lease.limit = limit;
        guards.push(guard);
        leases.push(lease);
    }
    for released in guards.drain(..2) {
        released.release().await.unwrap();
    }
    let options = Options::new(PATIENCE);
    let store = lock_runtime_postgres::open(&relay.url_as("postgres"), &options).unwrap();
    store.verify().await.unwrap();

    let twice = leases.iter().chain(&leases);
    let outcomes = join_all(twice.map(|lease| renew(&*store, lease))).await;

    assert_eq!(outcomes, [&[Owned::No; 2][..], &[Owned::Yes; 18]].concat().repeat(2));
    assert_eq!(relay.count("lock_runtime.renew_"), 1);
}

/// In a busy pool, each request waits for a backend. A slow write stands in for that wait.
#[tokio::test]
async fn renews_while_another_request_of_the_watchdog_waits() {
    let server = Postgres::start().await;
    let (pooler, owner) = (PgBouncer::start(&server).await, client(&server.url()).await);
    let proxy = Proxy::start(pooler.addr());
    let locks = connect(url_through(&proxy)).await;
    let held = locks.lock("held").ttl(RENEWED_TTL).await.unwrap();
    change_backends(&pooler, &proxy).await;
    let dropped = locks.lock("dropped").once(LONG_TTL).await.unwrap();
    // A replacement would pass its test write, and take over the renewals.
    let hanging = "CREATE OR REPLACE FUNCTION lock_runtime.flush() RETURNS void \
                   LANGUAGE sql AS 'SELECT pg_sleep(600)'; \
                   CREATE FUNCTION hang() RETURNS trigger \
                   LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); END'; \
                   CREATE TRIGGER hang BEFORE INSERT ON lock_runtime.done EXECUTE FUNCTION hang()";
    owner.batch_execute(hanging).await.unwrap();

    // The watchdog writes the record of a guard that is dropped.
    dropped.mark_done();
    drop(dropped);
    let writing = "SELECT count(*) FROM pg_stat_activity \
                   WHERE wait_event = 'PgSleep' AND query LIKE '%write_records%'";
    until(&owner, writing, 1).await;

    outlast_ttl(&held).await;
}

/// In session mode, a third connection would keep a backend that the application may need.
#[tokio::test]
async fn opens_a_connection_for_renewals_only_in_transaction_mode() {
    let count_connections = async |mode| {
        let server = Postgres::start().await;
        let pooler = PgBouncer::start(&server).await;
        command(&pooler, &format!("SET pool_mode = '{mode}'")).await;
        let proxy = Proxy::start(pooler.addr());
        let locks = connect(url_through(&proxy)).await;
        let held = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();

        change_backends(&pooler, &proxy).await;
        next_renewal(&held.lease()).await;

        (proxy.connections(), server, pooler) // dropping the servers here would stall the other run
    };
    let (session, transaction) =
        join!(count_connections("session"), count_connections("transaction"));
    // The caller's runtime has one connection, and the manager's thread another.
    assert_eq!((session.0, transaction.0), (2, 3));
}

/// A quiet pool hands out the same backend every time, so the manager never sees its own change.
#[tokio::test]
async fn opens_a_connection_for_renewals_in_a_quiet_pool() {
    let server = Postgres::start().await;
    let pooler = PgBouncer::start(&server).await;
    command(&pooler, "SET default_pool_size = 1").await;
    let proxy = Proxy::start(pooler.addr());
    let locks = connect(url_through(&proxy)).await;
    let _held = locks.lock("k").await.unwrap();
    wait_until("renewals have their connection", async || proxy.connections() == 3).await;
}

/// If the handshakes of the watchdog and of a caller overlap, each gets a backend, and a quiet pool then hands out only the
/// one that was freed last. Here, another client keeps the watchdog's backend during the caller's handshake.
#[tokio::test]
async fn opens_a_connection_for_renewals_after_overlapping_handshakes() {
    let server = Postgres::start().await;
    let pooler = PgBouncer::start(&server).await;
    command(&pooler, "SET default_pool_size = 1").await;
    let proxy = Proxy::start(pooler.addr());
    let url = url_through(&proxy);
    let start_watchdog = async move || {
        let locks = connect(url).await;
        // The watchdog has to connect for this release.
        drop(locks.lock("k").await.unwrap());
        wait_until("it is free", async || locks.holder("k").await.unwrap().is_none()).await;
        locks
    };
    // On a runtime that ends, so that this test's runtime needs a new connection.
    let locks =
        spawn_blocking(move || Runtime::new().unwrap().block_on(start_watchdog())).await.unwrap();
    command(&pooler, "SET default_pool_size = 2").await;
    let other = client(&pooler.url()).await;
    other.batch_execute("BEGIN").await.unwrap();
    assert_eq!(locks.holder("k").await.unwrap(), None);
    other.batch_execute("COMMIT").await.unwrap();

    let _held = locks.lock("k").await.unwrap();

    wait_until("renewals have their connection", async || proxy.connections() == 4).await;
}

/// The second server stands for a promoted standby that lacks the lock.
#[tokio::test]
async fn reports_a_loss_soon_after_the_pooler_dies_silently() {
    let ((server, _), (promoted, _)) =
        join!(prepare(&[postgres::SCHEMA]), prepare(&[postgres::SCHEMA]));
    let (pooler, next_pooler) = join!(PgBouncer::start(&server), PgBouncer::start(&promoted));
    let proxy = Proxy::start(pooler.addr());
    let locks = LockManager::connect(url_through(&proxy)).await.unwrap();
    let held = locks.lock("k").ttl(LONG_TTL).wait(PATIENCE).await.unwrap();
    change_backends(&pooler, &proxy).await;

    proxy.redirect_to(next_pooler.addr());
    proxy.forget_connections();

    // This takes three seconds. With a renewal that is sent to the dead pooler, it takes at least eighteen.
    assert_eq!(woken_within(SHORTLY * 2, held.lost()).await, LossCause::Taken);
}
