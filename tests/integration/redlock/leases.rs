//! Leases that some servers lose.

use futures_util::future::join_all;
use lock_runtime::LossCause;
use redis::AsyncTypedCommands as _;
use tokio::time::sleep;

use crate::support::{Group, PATIENCE, RENEWED_TTL, outlast_ttl, warmed};

#[tokio::test]
async fn loses_a_lease_that_a_majority_has_lost() {
    let mut group = Group::start(5).await;
    let locks = group.connect().await;
    let guard = locks.lock("f89").ttl(RENEWED_TTL).await.unwrap();
    group.wait_until_held_on("f89", 5).await;
    for redis in &mut group.redis[..3] {
        redis.pexpire("f89", 1).await.unwrap();
    }
    assert_eq!(guard.lost().await, LossCause::Taken, "the loss is reported before the lease ends");
    group.wait_until_empty(PATIENCE).await;
}

#[tokio::test]
async fn keeps_a_lease_that_a_majority_has() {
    let mut group = Group::start(5).await;
    let locks = group.connect().await;
    let guard = locks.lock("f89").ttl(RENEWED_TTL).await.unwrap();
    group.wait_until_held_on("f89", 5).await;
    for redis in &mut group.redis[..2] {
        redis.pexpire("f89", 1).await.unwrap();
    }
    outlast_ttl(&guard).await;
    group.wait_until_held_on("f89", 5).await; // the holder has taken the two votes again
    guard.release().await.unwrap();
    group.wait_until_empty(PATIENCE).await;
}

/// A renewal by two of three servers, of which one does not reply, cannot be decided before the timeout.
#[tokio::test]
async fn renews_leases_beside_undecided_ones() {
    const LEASES: usize = 60;
    let mut group = Group::start(3).await;
    let locks = warmed(group.url()).await;
    let requests = (0..LEASES).map(|n| locks.lock(format!("k{n}")).ttl(RENEWED_TTL).into_future());
    let guards: Vec<_> = join_all(requests).await.into_iter().map(Result::unwrap).collect();
    for n in (0..LEASES).step_by(10) {
        group.wait_until_held_on(&format!("k{n}"), 3).await;
        group.redis[0].del(format!("k{n}")).await.unwrap();
    }
    group.servers[2].pause();
    sleep(RENEWED_TTL * 2).await;
    let others = guards.iter().enumerate().filter(|(n, _)| n % 10 != 0);
    let lost = others.filter(|(_, guard)| guard.is_lost()).count();
    assert_eq!(lost, 0);
    group.servers[2].resume();
}
