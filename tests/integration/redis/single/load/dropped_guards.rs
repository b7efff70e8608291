//! More guards are dropped than a process can release at once. The other leases are still renewed
//! in time.

use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use harness::{Mode, eventually};

use crate::support::{LONG, RENEWED_TTL, count_keys, ms, setup_with_proxy};

async fn drop_guards(count: usize, delay: Duration) {
    let (_server, proxy, locks, mut redis) = setup_with_proxy(LONG).await;
    let take = |name: &'static str, count, ttl| {
        let locks = &locks;
        let lock = move |n| locks.lock(format!("{name}:{n}")).ttl(ttl).into_future();
        stream::iter(0..count).map(lock).buffered(64).map(Result::unwrap).collect::<Vec<_>>()
    };
    let dropped = take("dropped", count, ms(3_600_000)).await;
    let held = take("held", 200, RENEWED_TTL).await;
    proxy.to_client(Mode::Delay(delay));
    drop(dropped);
    let are_released =
        async || redis::cmd("DBSIZE").query_async::<usize>(&mut redis).await.unwrap() < 210;
    eventually("the dropped locks are released", ms(120_000), are_released).await;
    proxy.to_client(Mode::Pass);
    for guard in held {
        guard.release().await.unwrap();
    }
    locks.shutdown_within(Duration::from_secs(20)).await;
    assert_eq!(count_keys(&mut redis).await, 0);
}

/// Many times the 256 releases that a manager has in flight. The delay makes them outlast a renewal of the others.
#[tokio::test]
async fn keeps_leases_while_many_guards_are_dropped() {
    drop_guards(2_000, ms(150)).await;
}

#[tokio::test]
#[ignore = "nightly: 300,000 locks"]
async fn nightly_keeps_leases_while_guards_are_dropped() {
    drop_guards(300_000, Duration::ZERO).await;
}
