//! More releases and waiters than a process can handle at once.

use futures_util::stream::{self, StreamExt as _};
use harness::eventually;
use tokio::task::JoinSet;

use crate::support::{Group, SOON, count_keys, is_script, ms, setup};

async fn drop_guards(count: usize) {
    let (_server, locks, mut redis) = setup().await;
    let take = |name: &'static str, count, ttl| {
        let locks = &locks;
        let lock = move |n| locks.lock(format!("{name}:{n}")).ttl(ttl).into_future();
        stream::iter(0..count).map(lock).buffered(64).map(Result::unwrap).collect::<Vec<_>>()
    };
    let dropped = take("dropped", count, ms(3_600_000)).await;
    let held = take("held", 200, ms(2_000)).await;
    drop(dropped);
    let are_released =
        async || redis::cmd("DBSIZE").query_async::<usize>(&mut redis).await.unwrap() < 210;
    eventually("the dropped locks are released", ms(120_000), are_released).await;
    for guard in held {
        guard.release().await.unwrap();
    }
    locks.shutdown().await;
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test]
async fn keeps_leases_while_many_guards_are_dropped() {
    drop_guards(30_000).await;
}

#[tokio::test]
#[ignore = "nightly: 300,000 locks"]
async fn nightly_keeps_leases_while_guards_are_dropped() {
    drop_guards(300_000).await;
}

async fn wait_for_redlock(count: usize) {
    let group = Group::start(3).await;
    let locks = group.connect().await;
    let holder = locks.lock("hot").await.unwrap();
    let log = group.servers[0].log();
    let mut waiters = JoinSet::new();
    for _ in 0..count {
        let request = locks.lock("hot").wait_forever();
        waiters.spawn(async { request.await?.release().await });
    }
    eventually("all wait", SOON, async || locks.stats().waiting == count as u64).await;
    // Longer than a turn that is not polled lasts.
    assert!(tokio::time::timeout(ms(3_000), holder.lost()).await.is_err());
    log.settle().await;
    let requests = log.count(is_script);
    assert!(requests < 200, "{requests} requests");
    drop(log);
    holder.release().await.unwrap();
    waiters.join_all().await.into_iter().for_each(Result::unwrap);
}

#[tokio::test]
async fn lets_one_waiter_of_redlock_compete_at_a_time() {
    wait_for_redlock(200).await;
}

#[tokio::test]
#[ignore = "nightly: 20,000 turns"]
async fn nightly_serves_all_waiters_of_redlock() {
    wait_for_redlock(20_000).await;
}
