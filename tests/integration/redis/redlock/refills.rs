//! Held locks that lack the vote of a server.

use futures_util::future::join_all;
use harness::{Mode, Server};
use lock_runtime::{LockGuard, LockManager, LossCause};
use redis::AsyncTypedCommands as _;
use tokio::runtime::Runtime;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::through_proxies;
use crate::support::{
    Group, LONG_TTL, PATIENCE, RENEWED_TTL, connect, ms, next_renewal, occupy, wait_until,
    woken_within,
};

/// Takes `k` while the last server has another client's vote, which is then given back. The proxy still holds the
/// refusal of that server back.
async fn win_two_to_one(group: &mut Group, locks: &LockManager) -> LockGuard {
    occupy(&mut group.redis[2], "k", LONG_TTL).await;
    let log = group.servers[2].log();
    group.proxies[2].to_client(Mode::Hold);
    let guard = locks.lock("k").fenced().ttl(LONG_TTL).await.unwrap();
    log.wait_for(|entry| entry.is("PTTL") && entry.has("k"), PATIENCE).await;
    group.redis[2].del("k").await.unwrap();
    guard
}

/// Waits until a renewal that is sent from now on has been confirmed for each lock.
async fn assert_renewed(guards: &[LockGuard]) {
    // The first one may have been on its way.
    for _ in 0..2 {
        join_all(guards.iter().map(async |guard| next_renewal(&guard.lease()).await)).await;
    }
}

#[tokio::test]
async fn keeps_contended_locks_when_a_server_dies() {
    let mut group = Group::start(3).await;
    let managers = [group.connect().await, group.connect().await, group.connect().await];
    let mut guards = Vec::new();
    for n in 0..30 {
        let key = format!("k{n}");
        // Each third of the locks lacks the vote of another server.
        occupy(&mut group.redis[n % 3], &key, LONG_TTL).await;
        let rivals = managers.iter().map(|locks| locks.lock(&*key).ttl(RENEWED_TTL).into_future());
        let winner = join_all(rivals).await.into_iter().find_map(Result::ok);
        guards.push(match winner {
            Some(guard) => guard,
            None => managers[0].lock(&*key).ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap(),
        });
        group.redis[n % 3].del(&key).await.unwrap();
    }
    assert_renewed(&guards).await;

    group.servers[0].kill();
    assert_renewed(&guards).await;
    for guard in guards {
        assert!(managers[1].lock(guard.key().clone()).await.unwrap_err().is_busy());
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn refills_a_vote_before_the_first_renewal() {
    let mut group = Group::start(3).await;
    let locks = through_proxies(&group).await;
    let guard = win_two_to_one(&mut group, &locks).await;
    let fence = guard.fence().unwrap();
    group.proxies[2].to_client(Mode::Pass);
    group.wait_until_held_on("k", 3).await;

    group.servers[0].kill();
    guard.release().await.unwrap();
    assert!(locks.lock("k").fenced().await.unwrap().fence().unwrap() > fence);
}

/// What remains: no majority can confirm the lease, so it is not refilled.
#[tokio::test]
async fn loses_a_lock_if_a_server_dies_before_the_refill() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    occupy(&mut group.redis[2], "k", LONG_TTL).await;
    let log = group.servers[2].log();
    let guard = locks.lock("k").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();
    group.servers[0].kill();
    let has_given_up = async || log.count(|entry| entry.is("EXISTS")) == 10 || guard.is_lost();
    wait_until("the refills after the grant are over", has_given_up).await;
    group.redis[2].del("k").await.unwrap();
    assert_eq!(woken_within(PATIENCE, guard.lost()).await, LossCause::Expired);
}

/// The servers forget all locks. Without a refill, the second restart would leave the lock with one vote.
#[tokio::test]
async fn keeps_locks_over_a_rolling_restart_without_persistence() {
    let mut group = Group::start_with((0..3).map(|_| Server::builder())).await;
    let locks = connect(group.url()).await;
    let guards = [locks.lock("k").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap()];
    group.wait_until_held_on("k", 3).await;
    for server in &mut group.servers {
        server.restart().await;
        let mut redis = server.connection().await;
        wait_until("the vote is refilled", async || redis.exists("k").await.unwrap()).await;
        // The manual asks for this pause between two restarts. A server that has just restarted cannot confirm
        // renewals, so restarting the next one sooner would leave only one of three that can, and lose the lock.
        sleep(RENEWED_TTL + ms(2_000)).await;
        assert_renewed(&guards).await;
    }
}

#[tokio::test]
async fn leaves_the_vote_of_another_client_alone() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    occupy(&mut group.redis[2], "k", LONG_TTL).await;
    let log = group.servers[2].log();
    let guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    log.wait_for(|entry| entry.is("EXISTS") && entry.from_script(), PATIENCE).await;
    guard.release().await.unwrap();
    assert_eq!(group.values("k").await[2].as_deref(), Some("another program"));
}

/// The release comes from another runtime, whose connection to the last server is refused.
#[tokio::test]
async fn releases_a_refill_that_arrives_after_the_release() {
    let mut group = Group::start(3).await;
    let locks = through_proxies(&group).await;
    let guard = win_two_to_one(&mut group, &locks).await;
    let refill = group.proxies[2].until_sent("lock-runtime:fence:revoked:");
    group.proxies[2].to_server(Mode::Hold);
    group.proxies[2].to_client(Mode::Pass);
    refill.await;

    group.proxies[2].refuse();
    let release = || Runtime::new().unwrap().block_on(guard.release());
    spawn_blocking(release).await.unwrap().unwrap();
    let log = group.servers[2].log();
    group.proxies[2].to_server(Mode::Pass);
    log.wait_for(|entry| entry.is("SET") && entry.has("k"), PATIENCE).await;
    group.wait_until_empty(PATIENCE).await;
}

/// The release reaches one server before a renewal, one after it, and the third never.
#[tokio::test]
async fn forced_release_ends_a_lock_that_is_being_refilled() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    let operator = through_proxies(&group).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    group.wait_until_held_on("k", 3).await;
    let token = locks.holder("k").await.unwrap().unwrap().token;
    let log = group.servers[0].log();

    group.proxies[1].to_server(Mode::Hold);
    group.proxies[2].to_server(Mode::Lose);
    let (released, ()) = tokio::join!(operator.force_release("k", &token), async {
        log.wait_for(|entry| entry.is("EXISTS") && entry.from_script(), PATIENCE).await;
        group.proxies[1].to_server(Mode::Pass);
    });
    assert!(released.unwrap());
    assert_eq!(timeout(PATIENCE, guard.lost()).await.unwrap(), LossCause::Taken);
}

/// Older versions leave no mark, and neither does `DEL`.
#[tokio::test]
async fn does_not_refill_a_lock_that_a_majority_has_lost() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    group.wait_until_held_on("k", 3).await;
    for redis in &mut group.redis[..2] {
        redis.del("k").await.unwrap();
    }
    let log = group.servers[0].log();
    assert_eq!(timeout(PATIENCE, guard.lost()).await.unwrap(), LossCause::Taken);
    group.wait_until_empty(PATIENCE).await;
    log.settle().await;
    assert_eq!(log.count(|entry| entry.is("SET")), 0);
}

#[tokio::test]
async fn repeats_a_release_for_a_server_that_was_away() {
    let mut group = Group::start(3).await;
    let locks = through_proxies(&group).await;
    let guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    let has_vote = async |group: &mut Group| group.redis[2].exists("k").await.unwrap();
    wait_until("the server has the vote", async || has_vote(&mut group).await).await;
    let away = &group.proxies[2];
    away.refuse();
    away.cut();
    guard.release().await.unwrap();
    // The call outlasts the tries of the release, so the server is not back in time for them.
    let _other = locks.lock("other").await.unwrap();
    assert!(locks.lock("other").wait(ms(300)).await.unwrap_err().is_busy());
    assert!(has_vote(&mut group).await);

    group.proxies[2].accept();

    wait_until("the vote is released", async || !has_vote(&mut group).await).await;
}
