//! Scripts that empty a key while its slot moves. Redis deletes the key, and the old node refuses commands on it.
//!
//! That node runs a script with several keys only if all of them exist. Each test therefore takes a fenced lock, which
//! creates the fence counter.

use std::pin::pin;

use harness::Cluster;
use lock_runtime::{LockGuard, LockManager, LockRequest};
use redis::AsyncTypedCommands;
use redis::aio::MultiplexedConnection;

use super::setup;
use crate::support::{
    Capture, Event, LIMITS, LONG_TTL, MEMBERS, PATIENCE, TIMEOUT, add_dead_waiters, connect,
    drop_at, queued_words, take_turn, wait_for_waiters, wait_until,
};

fn permit(locks: &LockManager) -> LockRequest {
    locks.lock("k").permits(2).ttl(LONG_TTL)
}

/// Creates the fence counter, and takes both permits.
async fn fill_group(locks: &LockManager) -> [LockGuard; 2] {
    take_turn(locks.lock("k").fenced()).await;
    [permit(locks).await.unwrap(), permit(locks).await.unwrap()]
}

/// Queues a dead waiter that has asked for a permit, and returns its token. The queue has to be empty.
async fn add_dead_waiter_with_limit(redis: &mut MultiplexedConnection) -> String {
    add_dead_waiters(redis, 1).await;
    let token = queued_words(redis, "k").await.remove(0);
    redis.zadd(LIMITS, format!("{token} 2"), 1).await.unwrap();
    token
}

/// Returns the guard's token in the form that the scripts store.
fn stored_token(guard: &LockGuard) -> String {
    format!("w1{}", guard.lease().token().unwrap())
}

async fn begin_move(cluster: &Cluster, from: usize) {
    cluster.begin_move("k", from, (from + 1) % 3).await;
}

async fn finish_move(cluster: &Cluster, from: usize) {
    cluster.move_keys("k", from, (from + 1) % 3).await;
    cluster.end_move("k", from, (from + 1) % 3).await;
}

/// The hand-over empties the queue.
#[tokio::test]
async fn hands_over_to_the_last_waiter_while_a_slot_moves() {
    let (cluster, locks, from) = setup().await;
    let guard = locks.lock("k").fenced().ttl(LONG_TTL).await.unwrap();
    let fence = guard.fence();
    let waiter = tokio::spawn(locks.lock("k").fenced().wait(PATIENCE).into_future());
    wait_for_waiters(&mut cluster.nodes()[from].connection().await, "k", 1).await;

    begin_move(&cluster, from).await;
    guard.release().await.unwrap();

    finish_move(&cluster, from).await;
    assert!(waiter.await.unwrap().unwrap().fence() > fence);
}

/// The release empties the queue by removing the dead waiter, before it has deleted the lock.
#[tokio::test]
async fn releases_past_a_dead_waiter_while_a_slot_moves() {
    let (cluster, locks, from) = setup().await;
    let guard = locks.lock("k").fenced().ttl(LONG_TTL).await.unwrap();
    let mut redis = cluster.nodes()[from].connection().await;
    add_dead_waiters(&mut redis, 1).await;
    redis.append("k", "!").await.unwrap(); // a waiter marks the lock's value when it joins the queue

    begin_move(&cluster, from).await;
    guard.release().await.unwrap();

    take_turn(locks.lock("k")).await;
}

/// The release must keep the set when it removes the last member. During the move, it could not recreate the set.
#[tokio::test]
async fn admits_a_waiter_after_the_last_member_while_a_slot_moves() {
    let (cluster, locks, from) = setup().await;
    let mut redis = cluster.nodes()[from].connection().await;
    let [last, crashed] = fill_group(&locks).await;
    // The waiter is not spawned, so it cannot poll and take the crashed member's place before the release.
    // `drop_at` drops only the reference, so the waiter stays queued.
    let mut waiter = pin!(permit(&locks).wait(PATIENCE).into_future());
    drop_at(&mut waiter, wait_for_waiters(&mut redis, "k", 1)).await;

    begin_move(&cluster, from).await;
    // End the crashed member's lease by setting its score, which is its deadline, to a time in the past.
    let added = redis.zadd(MEMBERS, stored_token(&crashed), 1).await.unwrap();
    assert_eq!(added, 0, "the member whose lease should end is not in the set");
    last.release().await.unwrap();

    finish_move(&cluster, from).await;
    waiter.await.unwrap().release().await.unwrap();
}

/// A forced release leaves the old members in the set. The next member has to replace them without deleting the set.
#[tokio::test]
async fn replaces_an_earlier_group_while_a_slot_moves() {
    let (cluster, locks, from) = setup().await;
    let mut redis = cluster.nodes()[from].connection().await;
    let _revoked = fill_group(&locks).await;
    // The waiters are not spawned, so they do not poll before the move. The second one keeps the queue from vanishing.
    let mut first = pin!(permit(&locks).wait(PATIENCE).into_future());
    drop_at(&mut first, wait_for_waiters(&mut redis, "k", 1)).await;
    let mut second = pin!(locks.lock("k").wait(PATIENCE).into_future());
    drop_at(&mut second, wait_for_waiters(&mut redis, "k", 2)).await;
    let group = locks.holder("k").await.unwrap().unwrap();
    assert!(locks.force_release("k", &group.token).await.unwrap());

    begin_move(&cluster, from).await;
    let guard = first.await.unwrap();

    // Ranks 0 and 1 are the new member's limit and the group's token. Only its lease may follow.
    assert_eq!(redis.zrange(MEMBERS, 2, -1).await.unwrap(), [stored_token(&guard)]);
}

/// The request empties `LIMITS` by removing the dead waiter's limit. Removing its own must not fail the call.
#[tokio::test]
async fn reports_busy_after_the_last_limit_while_a_slot_moves() {
    let (cluster, locks, from) = setup().await;
    let mut redis = cluster.nodes()[from].connection().await;
    let _members = fill_group(&locks).await;
    add_dead_waiter_with_limit(&mut redis).await;
    let _plain = tokio::spawn(locks.lock("k").wait(PATIENCE).into_future());
    wait_for_waiters(&mut redis, "k", 2).await;

    begin_move(&cluster, from).await;
    let error = permit(&locks).await.unwrap_err();

    assert!(error.is_busy(), "{error}");
}

/// The request removes the dead waiter and its limit, and then cannot store its own limit. The caller must keep its
/// token. An error would make it start again with a new one.
#[tokio::test]
async fn queues_after_the_last_limit_while_a_slot_moves() {
    let (cluster, locks, from) = setup().await;
    let mut redis = cluster.nodes()[from].connection().await;
    let members = fill_group(&locks).await;
    let dead = add_dead_waiter_with_limit(&mut redis).await;
    let _plain = tokio::spawn(take_turn(locks.lock("k").wait(PATIENCE)));
    wait_for_waiters(&mut redis, "k", 2).await;

    begin_move(&cluster, from).await;
    let waiter = tokio::spawn(permit(&locks).wait(PATIENCE).into_future());
    wait_until("the request has run", async || {
        !queued_words(&mut redis, "k").await.contains(&dead)
    })
    .await;
    let queued = queued_words(&mut redis, "k").await.pop().unwrap();
    finish_move(&cluster, from).await;

    for member in members {
        member.release().await.unwrap();
    }
    assert_eq!(stored_token(&waiter.await.unwrap().unwrap()), queued);
}

/// The request removes the dead waiter, and then cannot create the queue again. The script replies `TRYAGAIN`, so the
/// client knows that it holds nothing. Otherwise it would send a release, which would fail too and log a warning.
#[tokio::test]
async fn needs_no_cleanup_after_emptying_the_queue_while_a_slot_moves() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (cluster, locks, from) = setup().await;
    let mut redis = cluster.nodes()[from].connection().await;
    let _members = fill_group(&locks).await;
    add_dead_waiter_with_limit(&mut redis).await;
    let caller = connect(cluster.url()).await;

    begin_move(&cluster, from).await;
    let error = permit(&caller).wait(TIMEOUT * 2).await.unwrap_err();
    caller.shutdown_within(PATIENCE).await;

    assert!(error.to_string().contains("is being moved"), "{error}");
    // Look at all events, because the shutdown's warning about unconfirmed releases names no key.
    let mut warnings = capture.containing("");
    warnings.retain(|event| event.level == tracing::Level::WARN);
    assert_eq!(warnings.iter().map(Event::message).collect::<Vec<_>>(), ["acquire failed"]);
}
