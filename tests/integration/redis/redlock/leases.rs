//! Leases that some servers lose.

use futures_util::future::join_all;
use lock_runtime::LossCause;
use redis::AsyncTypedCommands as _;
use tokio::time::sleep;

use super::through_proxies;
use crate::support::{Group, PATIENCE, RENEWED_TTL, ms, outlast_ttl, warmed};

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

    // Wait for `DEL`, because the two remaining votes would expire even without a release.
    let logs = [group.servers[3].log(), group.servers[4].log()];
    drop(guard);
    for log in logs {
        log.wait_for(|entry| entry.is("DEL") && entry.has("f89"), PATIENCE).await;
    }
    group.wait_until_empty(PATIENCE).await;
}

/// A body that blocks its thread keeps running after the loss. Only the last vote then keeps the next client out.
#[tokio::test]
async fn keeps_the_last_vote_of_a_lost_lease_until_its_guard_is_dropped() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    let others = through_proxies(&group).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    group.wait_until_held_on("k", 3).await;
    // The first server stands for one that has restarted and may not vote yet, and the second for one that missed the
    // grant.
    group.proxies[0].refuse();
    group.proxies[0].cut();
    for redis in &mut group.redis[..2] {
        redis.del("k").await.unwrap();
    }
    assert_eq!(guard.lost().await, LossCause::Taken);
    others.lock("k").ttl(RENEWED_TTL).wait(ms(300)).await.expect_err("two holders");

    // The vote is deleted, and not left to expire.
    let log = group.servers[2].log();
    drop(guard);
    log.wait_for(|entry| entry.is("DEL") && entry.has("k"), PATIENCE).await;
    others.lock("k").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap().release().await.unwrap();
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
