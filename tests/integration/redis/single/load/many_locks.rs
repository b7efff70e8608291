//! A thousand leases that are renewed at the same time.

use std::time::Duration;

use futures_util::future::{join_all, select_all};
use harness::Server;
use lock_runtime::LockGuard;
use tokio::runtime::Handle;

use crate::support::unprefixed;

const TTL: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renews_a_thousand_leases_without_a_task_each() {
    let server = Server::start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    locks.lock("first").ttl(TTL).await.unwrap().release().await.unwrap();
    let tasks = Handle::current().metrics().num_alive_tasks();

    let requests = (0..1_000).map(|n| locks.lock(format!("lease:{n}")).ttl(TTL).into_future());
    let guards: Vec<_> = join_all(requests).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(Handle::current().metrics().num_alive_tasks(), tasks);

    let log = server.log();
    let lost = select_all(guards.iter().map(|guard| Box::pin(guard.lost())));
    let outcome = tokio::time::timeout(TTL * 2, lost).await.map(|(cause, ..)| cause);
    assert!(outcome.is_err(), "a lease was lost: {outcome:?}");

    // Two ttls, each renewed once in its last third or a little earlier.
    log.settle().await;
    let renewals = log.count(|entry| entry.is("PEXPIRE"));
    assert!((2_000..4_000).contains(&renewals), "{renewals} renewals");
    for released in join_all(guards.into_iter().map(LockGuard::release)).await {
        released.unwrap();
    }
}
