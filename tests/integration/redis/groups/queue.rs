//! Members and plain holders in one queue.

use harness::Entry;
use lock_runtime::{LockError, LockManager};
use redis::AsyncTypedCommands as _;
use tokio::task::JoinSet;

use super::{enqueue, members, reader};
use crate::support::{
    LONG_TTL, MEMBERS, PATIENCE, connect, count_keys, last_poll_interval, ms, occupy, setup,
    take_turn, wait_for_waiters,
};

#[tokio::test]
async fn admits_all_readers_after_a_writer_in_batches() {
    const READERS: usize = 100;
    let (server, locks, mut redis) = setup().await;
    let writer = locks.lock("k").await.unwrap();
    let readers: JoinSet<_> =
        (0..READERS).map(|_| reader(&locks).wait(PATIENCE).into_future()).collect();
    wait_for_waiters(&mut redis, "k", READERS).await;
    let log = server.log();
    writer.release().await.unwrap();
    let readers = readers.join_all().await;
    assert_eq!(members(&locks).await, READERS);

    log.settle().await;
    let admitted = |script: &[Entry]| script.iter().filter(|entry| entry.is("PUBLISH")).count();
    let most = log.entries().chunk_by(|_, next| next.from_script()).map(admitted).max().unwrap();
    assert!((32..=64).contains(&most), "{most}");
    for reader in readers {
        reader.unwrap().release().await.unwrap();
    }
    assert_eq!(count_keys(&mut redis).await, 0);
}

/// The newcomer's release does not look at the queue, so the hash that the hand-over wrote has to expire by itself.
#[tokio::test]
async fn leaves_only_an_expiring_hash_if_the_last_member_never_queued() {
    let (_server, locks, mut redis) = setup().await;
    let writer = locks.lock("k").await.unwrap();
    let waiter = enqueue(&locks, reader(&locks)).await;
    writer.release().await.unwrap();
    let first = waiter.await.unwrap();
    let newcomer = reader(&locks).await.unwrap();
    first.release().await.unwrap();
    newcomer.release().await.unwrap();

    assert_eq!(count_keys(&mut redis).await, 1);
    assert_eq!(redis.hkeys("{k}:waiting").await.unwrap(), ["since"]);
    let expires_in = redis.pttl("{k}:waiting").await.unwrap().raw();
    assert!((1..=60_000).contains(&expires_in), "{expires_in}");

    // If a writer has waited behind the next member, that member's release deletes the hash.
    let last = reader(&locks).await.unwrap();
    // The writer must join the queue before its `wait` ends. A whole second leaves time for that on a busy machine.
    assert!(locks.lock("k").wait(ms(1_000)).await.unwrap_err().is_busy());
    last.release().await.unwrap();
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test]
async fn writer_that_leaves_wakes_the_reader_behind_it() {
    for is_dropped in [true, false] {
        let (server, locks, mut redis) = setup().await;
        let (_first, log) = (reader(&locks).await.unwrap(), server.log());
        let writer = tokio::spawn(locks.lock("k").wait(ms(3_000)).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        let second = enqueue(&locks, reader(&locks)).await;
        if is_dropped {
            writer.abort();
        }
        log.wait_for(|entry| entry.is("PUBLISH") && entry.args[2].ends_with(" free 0"), PATIENCE)
            .await;
        second.await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn busy_permit_is_free_when_the_first_lease_ends() {
    let (_server, locks, _) = setup().await;
    let permit = |ttl| locks.lock("k").ttl(ttl).permits(2);
    let _held = (permit(LONG_TTL).await.unwrap(), permit(LONG_TTL / 4).await.unwrap());
    let free_in = |error| match error {
        LockError::Busy { retry_after, .. } => retry_after.unwrap(),
        other => panic!("{other}"),
    };
    assert!(free_in(permit(LONG_TTL).await.unwrap_err()) <= LONG_TTL / 4);
    assert!(free_in(locks.lock("k").await.unwrap_err()) > LONG_TTL / 2);
}

#[tokio::test]
async fn removes_many_members_whose_leases_are_over() {
    let (_server, locks, mut redis) = setup().await;
    let _live = reader(&locks).await.unwrap();
    let dead: Vec<_> =
        (0..450).flat_map(|n| [(1, n.to_string()), (-500, format!("limit {n}"))]).collect();
    redis.zadd_multiple(MEMBERS, &dead).await.unwrap();
    assert_eq!(members(&locks).await, 1);
    let _second = locks.lock("k").permits(2).await.unwrap();
    assert!(reader(&locks).await.unwrap_err().is_busy());
}

#[tokio::test]
async fn waits_for_a_client_that_does_not_queue() {
    let (_server, locks, mut redis) = setup().await;
    occupy(&mut redis, "k", LONG_TTL).await;
    let waiter = enqueue(&locks, reader(&locks)).await;
    assert_eq!(redis.get_del("k").await.unwrap().unwrap(), "another program");
    let _guard = waiter.await.unwrap();
    assert!(!redis.set_nx("k", "another program").await.unwrap());
}

/// Without push messages, a permit lies unused until the waiter that has been admitted polls.
async fn poll_behind_groups(waiters: usize) {
    let (server, _, mut redis) = setup().await;
    let url = format!("{}?protocol=resp2", server.url());
    let locks = connect(url).await;
    let permit = |locks: &LockManager| locks.lock("k").permits(25);
    // 100 ms, and 60 ms more for each of the groups ahead.
    let of_permits = 100 + 60 * i64::try_from((waiters - 1) / 25).unwrap();
    for (request, interval) in [(permit as fn(&LockManager) -> _, of_permits), (reader, 160)] {
        let first = locks.lock("k").await.unwrap();
        let mut calls: JoinSet<_> =
            (0..waiters).map(|_| take_turn(request(&locks).wait(LONG_TTL))).collect();
        wait_for_waiters(&mut redis, "k", waiters).await;
        let of_member = last_poll_interval(&mut redis, "k").await;
        assert!(of_member <= interval, "{of_member}");

        calls.spawn(take_turn(locks.lock("k").wait(LONG_TTL)));
        wait_for_waiters(&mut redis, "k", waiters + 1).await;
        let of_writer = last_poll_interval(&mut redis, "k").await;
        assert!(of_writer <= 100 + 2 * interval, "{of_writer}");

        first.release().await.unwrap();
        calls.join_all().await;
    }
}

/// Two full groups of 25 permits are ahead of the last waiter.
#[tokio::test]
async fn polls_soon_behind_waiters_that_run_together() {
    poll_behind_groups(51).await;
}

#[tokio::test]
#[ignore = "nightly: 200 waiters that poll"]
async fn nightly_polls_soon_behind_many_waiters() {
    poll_behind_groups(200).await;
}
