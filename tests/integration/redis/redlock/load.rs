//! Many waiters for one lock: only one waiter of a process at a time sends requests.

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::{Group, is_script, ms, wait_until};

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
    wait_until("all wait", async || locks.stats().waiting == count as u64).await;
    // Longer than a turn that is not polled lasts.
    assert!(timeout(ms(3_000), holder.lost()).await.is_err());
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
