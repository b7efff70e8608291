//! Members and plain holders in one queue.

use harness::Entry;
use lock_runtime::{LockError, LockManager, LockRequest};
use redis::AsyncTypedCommands as _;
use tokio::task::JoinSet;

use super::{LONG, MEMBERS, enqueue, members, reader};
use crate::support::{SOON, count_keys, last_poll_interval, ms, occupy, setup, wait_for_waiters};

#[tokio::test]
async fn admits_all_readers_after_a_writer_in_batches() {
    const READERS: usize = 100;
    let (server, locks, mut redis) = setup().await;
    let writer = locks.lock("k").await.unwrap();
    let readers: JoinSet<_> =
        (0..READERS).map(|_| reader(&locks).wait(SOON * 4).into_future()).collect();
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

#[tokio::test]
async fn writer_that_leaves_wakes_the_reader_behind_it() {
    for is_dropped in [true, false] {
        let (server, locks, mut redis) = setup().await;
        let (_first, log) = (reader(&locks).await.unwrap(), server.log());
        let writer = tokio::spawn(locks.lock("k").wait(ms(2_000)).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        let second = enqueue(&locks, reader(&locks)).await;
        if is_dropped {
            writer.abort();
        }
        log.wait_for(|entry| entry.is("PUBLISH") && entry.args[2].ends_with(" free 0"), SOON).await;
        second.await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn busy_permit_is_free_when_the_first_lease_ends() {
    let (_server, locks, _) = setup().await;
    let permit = |ttl| locks.lock("k").ttl(ttl).permits(2);
    let _held = (permit(LONG).await.unwrap(), permit(LONG / 10).await.unwrap());
    let free_in = |error| match error {
        LockError::Busy { retry_after, .. } => retry_after.unwrap(),
        other => panic!("{other}"),
    };
    assert!(free_in(permit(LONG).await.unwrap_err()) <= LONG / 10);
    assert!(free_in(locks.lock("k").await.unwrap_err()) > LONG / 2);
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
    occupy(&mut redis, "k", LONG).await;
    let waiter = enqueue(&locks, reader(&locks)).await;
    assert_eq!(redis.get_del("k").await.unwrap().unwrap(), "another program");
    let _guard = waiter.await.unwrap();
    assert!(!redis.set_nx("k", "another program").await.unwrap());
}

/// Without push messages, a permit lies unused until the waiter that has been admitted polls.
#[tokio::test]
async fn polls_soon_behind_waiters_that_run_together() {
    const WAITERS: usize = 200;
    let (server, _, mut redis) = setup().await;
    let url = format!("{}?protocol=resp2", server.url());
    let locks = LockManager::builder().timeout(SOON).connect(url).await.unwrap();
    let run = |request: LockRequest| async {
        request.wait(SOON * 6).await.unwrap().release().await.unwrap();
    };
    let permit = |locks: &LockManager| locks.lock("k").permits(25);
    // 100 ms, and 60 ms more for each of the groups ahead.
    for (request, interval) in [(permit as fn(&LockManager) -> _, 520), (reader, 160)] {
        let first = locks.lock("k").await.unwrap();
        let mut calls: JoinSet<_> = (0..WAITERS).map(|_| run(request(&locks))).collect();
        wait_for_waiters(&mut redis, "k", WAITERS).await;
        let of_member = last_poll_interval(&mut redis, "k").await;
        assert!(of_member <= interval, "{of_member}");

        calls.spawn(run(locks.lock("k")));
        wait_for_waiters(&mut redis, "k", WAITERS + 1).await;
        let of_writer = last_poll_interval(&mut redis, "k").await;
        assert!(of_writer <= 100 + 2 * interval, "{of_writer}");

        first.release().await.unwrap();
        calls.join_all().await;
    }
}
