//! Renewals keep up behind a pooler, where each transaction takes a round trip.

use std::sync::OnceLock;

use contract::internal::Options;
use futures_util::future::join_all;
use harness::{PgBouncer, Postgres};
use lock_runtime::store::{Limit, Owned, Renewal, Store};

use super::relay::Relay;
use crate::postgres::{client, until};
use crate::support::{LONG_TTL, PATIENCE, RENEWED_TTL, connect, outlast_ttl};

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
    let locks = connect(pooler.url()).await;
    let held = locks.lock("held").ttl(RENEWED_TTL).await.unwrap();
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
