//! Renewals keep up behind a pooler, where each transaction takes a round trip.

use std::sync::OnceLock;

use contract::internal::Options;
use futures_util::future::join_all;
use harness::{PgBouncer, Postgres};
use lock_runtime::store::{Limit, Owned, Renewal, Store};

use super::relay::Relay;
use crate::support::{LONG_TTL, PATIENCE, connect};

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
    assert_eq!((relay.count("renew_all"), relay.count("renew_members")), (1, 1));
}
