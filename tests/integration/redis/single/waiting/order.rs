//! The queue of waiters: the order of grants, and their delay.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use harness::{Entry, eventually};
use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;
use redis::aio::MultiplexedConnection;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::{
    LONG, SHORTLY, count_keys, grants_in_order, hold_times, is_acquire, is_release, ms, occupy,
    queued_words, setup, spawn_holder, wait_for_waiters,
};

/// Waits for the lock `k` and releases it at once.
async fn turn(locks: LockManager) {
    locks.lock("k").wait(LONG * 2).await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn serves_waiters_of_one_process_in_order() {
    const WAITERS: usize = 16;
    let (server, locks, mut redis) = setup().await;
    let log = server.log().without_renewals();
    let guard = locks.lock("k").await.unwrap();
    let turns: JoinSet<()> = (0..WAITERS).map(|_| turn(locks.clone())).collect();
    wait_for_waiters(&mut redis, "k", WAITERS).await;
    guard.release().await.unwrap();
    turns.join_all().await;

    log.settle().await;
    let grants = grants_in_order(&log, "k");
    assert_eq!(grants.len(), 1 + WAITERS);
    let holds = hold_times(&log, &grants);
    assert!(holds[WAITERS / 2] < ms(250), "a waiter is not notified at once: {holds:?}");
    let messages: Vec<_> = log.entries().into_iter().filter(|entry| entry.is("PUBLISH")).collect();
    assert_eq!(messages.len(), WAITERS, "{messages:#?}");
    // The first holder finds out that others wait.
    assert_eq!(log.count(|entry| is_release(entry, "k")), 2 + WAITERS);
    // The message proves the grant, so a waiter needs no further request. A poll can cross the message, though, so this
    // fails only if all waiters send one.
    let entries = log.entries();
    let asks_again = |grant: &&Entry| {
        let word = grant.args[2].trim_end_matches('!');
        entries.iter().any(|entry| entry.at > grant.at && is_acquire(entry, "k") && entry.has(word))
    };
    assert!(grants.iter().filter(asks_again).count() < WAITERS, "{entries:#?}");
    // Besides joining the queue and polling: one command to try and one to release, and the first holder's second release.
    let is_other =
        |entry: &Entry| !entry.from_script() && entry.has("k") && !is_acquire(entry, "k");
    assert!(log.count(is_other) <= 2 * (1 + WAITERS) + 1, "{entries:#?}");
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test]
async fn serves_waiters_of_several_processes_in_order() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let guard = locks.lock("k").await.unwrap();
    let options = ["wait=60000", "tasks=4", "rounds=5"].map(str::to_owned);
    let others = [(); 3].map(|()| spawn_holder(&server.url(), "k", &options));
    wait_for_waiters(&mut redis, "k", 12).await;
    guard.release().await.unwrap();
    for other in &others {
        assert!(other.exited(LONG).await.success());
        assert_eq!(other.lines().iter().filter(|line| *line == "released").count(), 20);
    }

    log.settle().await;
    let grants = grants_in_order(&log, "k");
    assert_eq!(grants.len(), 61);
    let holds = hold_times(&log, &grants);
    assert!(holds[30] < ms(250), "a waiter is not notified at once: {holds:?}");
    assert_eq!(count_keys(&mut redis).await, 0);
}

/// From the 67th on, waiters poll at the longest interval. That has to be true for more than half of them.
#[tokio::test]
async fn wakes_many_waiters_one_by_one() {
    wake_one_by_one(150).await;
}

#[tokio::test]
#[ignore = "nightly: 400 waiters"]
async fn nightly_wakes_many_waiters_one_by_one() {
    wake_one_by_one(400).await;
}

async fn wake_one_by_one(count: usize) {
    let (server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let turns: JoinSet<()> = (0..count).map(|_| turn(locks.clone())).collect();
    wait_for_waiters(&mut redis, "k", count).await;
    let log = server.log();
    let end = SystemTime::now().duration_since(UNIX_EPOCH).unwrap() + ms(6_000);
    sleep(ms(6_000)).await;
    log.settle().await;
    let requests = log.count(|entry| is_acquire(entry, "k") && entry.at < end);
    assert!((count / 2..count * 2).contains(&requests), "{requests} requests in 6 s");

    guard.release().await.unwrap();
    turns.join_all().await;
    log.settle().await;
    let messages = log.count(|entry| entry.is("PUBLISH"));
    assert!((count..count + count / 10).contains(&messages), "{messages} messages");
    assert_eq!(count_keys(&mut redis).await, 0);
}

/// The lock is free although a client waits: an operator has deleted the key, which no client has
/// noticed yet.
#[tokio::test]
async fn refuses_a_call_without_wait_while_others_wait() {
    let (_server, locks, mut redis) = setup().await;
    let mut guard = locks.lock("k").await.unwrap();
    for _ in 0..20 {
        let waiting = tokio::spawn(locks.lock("k").wait(SHORTLY).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        let first = queued_words(&mut redis, "k").await.remove(0);
        redis.del("k").await.unwrap();
        let error = locks.lock("k").await.unwrap_err();
        assert!(error.is_busy() && error.to_string().contains(&first[2..]), "{error}");
        let next = waiting.await.unwrap().unwrap();
        assert!(guard.release().await.unwrap_err().is_lost());
        guard = next;
    }
    guard.release().await.unwrap();
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test]
async fn serves_waiters_before_calls_without_wait() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let guard = locks.lock("k").await.unwrap();
    let turns = (0..4).map(|_| async {
        for _ in 0..20 {
            turn(locks.clone()).await;
        }
    });
    let (turns, ended) = (join_all(turns), AtomicBool::new(false));
    let hurry = async {
        wait_for_waiters(&mut redis, "k", 4).await;
        guard.release().await.unwrap();
        while !ended.load(Ordering::Relaxed) {
            if let Ok(guard) = locks.lock("k").await {
                guard.release().await.unwrap();
            }
        }
    };
    tokio::join!(async { (turns.await, ended.store(true, Ordering::Relaxed)) }, hurry);

    log.settle().await;
    let attempts = log.count(|entry| is_acquire(entry, "k") && entry.args[9].is_empty());
    assert!(attempts > 40, "{attempts} calls");
    assert!(grants_in_order(&log, "k").len() > 80);
    assert_eq!(count_keys(&mut redis).await, 0);
}

/// Acquires the lock as foreign clients do, polling every 20 ms, and releases it after 30 ms.
async fn poll(redis: &mut MultiplexedConnection) {
    let mut set = redis::cmd("SET");
    set.arg("k").arg("another program").arg("NX").arg("PX").arg(10_000);
    while set.query_async::<Option<String>>(redis).await.unwrap().is_none() {
        sleep(ms(20)).await;
    }
    sleep(ms(30)).await;
    redis.del("k").await.unwrap();
}

#[tokio::test]
async fn lets_foreign_clients_in_beside_a_full_queue() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let guard = locks.lock("k").await.unwrap();
    let (turns, ended) = (AtomicUsize::new(0), AtomicBool::new(false));
    let queue = join_all((0..4).map(async |_| {
        while !ended.load(Ordering::Relaxed) {
            let guard = locks.lock("k").wait(LONG).await.unwrap();
            sleep(ms(20)).await;
            guard.release().await.unwrap();
            turns.fetch_add(1, Ordering::Relaxed);
        }
    }));
    let others = async {
        wait_for_waiters(&mut redis, "k", 4).await;
        guard.release().await.unwrap();
        timeout(LONG * 2, async {
            for _ in 0..3 {
                poll(&mut redis).await;
                // Otherwise, it could have all of its turns before the waiters are back.
                let before = turns.load(Ordering::Relaxed);
                eventually("a waiter has a turn", LONG, async || {
                    turns.load(Ordering::Relaxed) > before
                })
                .await;
            }
        })
        .await
        .expect("three turns");
        ended.store(true, Ordering::Relaxed);
    };
    tokio::join!(queue, others);

    // A stalled client misses its turn, so the server's log has to say when the lock was left free. That happens after
    // five seconds in any case, and after one second once the foreign client is known.
    log.settle().await;
    let began = log.wait_for(|entry| entry.is("PUBLISH"), SHORTLY).await.at;
    let entries = log.entries().into_iter();
    let gaps: Vec<_> =
        entries.filter(|e| e.is("HSET") && e.has("turn")).map(|gap| gap.at).collect();
    let shortest = gaps.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).min().unwrap();
    assert!(gaps[0] < began + ms(8_000) && shortest < ms(3_000), "{began:?}, then {gaps:?}");
    let turns = turns.load(Ordering::Relaxed);
    assert!(turns > 20, "only {turns} turns of waiters");
}

#[tokio::test]
async fn notices_the_release_of_a_foreign_client_soon() {
    let (_server, locks, mut redis) = setup().await;
    let mut quickest = Duration::MAX;
    for round in 0..5 {
        occupy(&mut redis, "k", LONG).await;
        let waiting = tokio::spawn(locks.lock("k").wait(SHORTLY * 2).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        sleep(ms(110 + 7 * round)).await; // to a moment between two polls
        let released = Instant::now();
        redis.del("k").await.unwrap();
        let guard = waiting.await.unwrap().unwrap();
        quickest = quickest.min(released.elapsed());
        guard.release().await.unwrap();
    }
    assert!(quickest < ms(500), "{quickest:?}"); // the usual poll comes after a second
}
