//! Long queues, and waiters that give up at the moment of their turn.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use harness::eventually;
use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use crate::support::{SHORTLY, count_keys, ms, setup, unprefixed, wait_until_absent};

/// More than the 64 requests that a connection has in flight, and than the 200 waiters that a script reads at a time.
#[tokio::test]
async fn serves_hundreds_of_waiters() {
    serve(250).await;
}

#[tokio::test]
#[ignore = "nightly: ten thousand waiters"]
async fn nightly_serves_ten_thousand_waiters() {
    serve(10_000).await;
}

async fn serve(waiters: usize) {
    let (server, _, mut redis) = setup().await;
    let locks = unprefixed().timeout(SHORTLY * 4).connect(server.url()).await.unwrap();
    let guard = locks.lock("k").await.unwrap();
    let turns: JoinSet<()> = (0..waiters)
        .map(|_| {
            let request = locks.lock("k").wait(SHORTLY * 120);
            async { request.await.unwrap().release().await.unwrap() }
        })
        .collect();
    // The test shares its thread with the waiters, so on a busy machine, its own requests take long.
    redis.set_response_timeout(SHORTLY * 24);
    let all_wait = async || redis.zcard("{k}:queue").await.unwrap() == waiters;
    eventually("all wait", SHORTLY * 24, all_wait).await;
    guard.release().await.unwrap();
    assert_eq!(turns.join_all().await.len(), waiters);
    assert_eq!(count_keys(&mut redis).await, 0);
}

/// How a waiter gives up.
#[derive(Debug, Clone, Copy)]
enum GiveUp {
    WhenItsTimeIsOver,
    WhenItIsDropped,
}

/// Waits until `at`, to within a few microseconds.
async fn until(at: Instant) {
    sleep(at.saturating_duration_since(Instant::now()).saturating_sub(ms(2))).await;
    while Instant::now() < at {
        yield_now().await;
    }
}

/// Releases a lock while its first waiter gives up, `after` its request and so at about the same
/// time. Returns the `ticks` from the later of both events to the grant to the second waiter, and
/// whether the first waiter was granted the lock.
async fn race(
    locks: &LockManager,
    key: &str,
    how: GiveUp,
    after: Duration,
    ticks: &Cell<u32>,
) -> (u32, bool) {
    let guard = locks.lock(key).wait(SHORTLY).await.unwrap();
    let began = Instant::now();
    let release = async {
        until(began + ms(10)).await;
        guard.release().await.unwrap();
        ticks.get()
    };
    let first = async {
        let outcome = match how {
            GiveUp::WhenItsTimeIsOver => locks.lock(key).wait(after).await,
            GiveUp::WhenItIsDropped => tokio::select! {
                biased;
                outcome = locks.lock(key).wait(SHORTLY).into_future() => outcome,
                () = until(began + after) => return (ticks.get(), false),
            },
        };
        let granted = outcome.is_ok();
        match outcome {
            Ok(guard) => guard.release().await.unwrap(),
            Err(error) => assert!(error.is_busy(), "{error}"),
        }
        (ticks.get(), granted)
    };
    let second = async {
        let guard = locks.lock(key).wait(SHORTLY).await.unwrap();
        let granted = ticks.get();
        guard.release().await.unwrap();
        granted
    };
    let (released, (gave_up, had_it), granted) = tokio::join!(release, first, second);
    (granted.saturating_sub(released.max(gave_up)), had_it)
}

/// The two hundred races of the quick tests are 30 µs apart, which is less than a round trip.
async fn races(how: GiveUp, keys: u64, rounds: u64) {
    const WIDER_ROUNDS: u64 = 8;
    let (_server, locks, mut redis) = setup().await;
    drop(locks.lock("k").await.unwrap()); // released by the manager's thread, which connects for it
    wait_until_absent(&mut redis, "k", SHORTLY).await;
    // Time is counted in ticks of 20 ms. A stall of the process is one tick, however long it lasts.
    let ticks = Cell::new(0);
    let count_ticks = async {
        loop {
            sleep(ms(20)).await;
            ticks.set(ticks.get() + 1);
        }
    };
    let races = join_all((0..keys).map(async |n| {
        let key = format!("k{n}");
        let mut outcomes = Vec::new();
        for round in 0..rounds + WIDER_ROUNDS {
            // From 3 ms before the release to 3 ms after it, shuffled.
            let micros = (n * rounds + round) * 7_919 % 6_000;
            // On a busy machine, every hand-over takes longer than 3 ms, and no waiter would give up near its turn. So
            // each of the last rounds doubles the range.
            let after = ms(7) + Duration::from_micros(micros << (round + 1).saturating_sub(rounds));
            outcomes.push(race(&locks, &key, how, after, &ticks).await);
        }
        outcomes
    }));
    let outcomes = tokio::select! {
        outcomes = races => outcomes,
        never = count_ticks => never,
    };
    let (mut idle, had_it): (Vec<_>, Vec<_>) = outcomes.concat().into_iter().unzip();
    idle.sort_unstable();

    let had_it = had_it.into_iter().filter(|had_it| *had_it).count();
    assert!((1..idle.len()).contains(&had_it), "{had_it} of the first have had it");
    // No second waiter had to wait for its next poll, which comes after a second, or 50 ticks.
    assert!(idle[idle.len() / 2] < 10, "{:?}", idle[idle.len() / 2]);
    assert!(*idle.last().unwrap() < 40, "{:?}", idle.last());
    eventually("nothing is left", SHORTLY, async || count_keys(&mut redis).await == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frees_the_lock_of_a_waiter_that_times_out_at_its_turn() {
    races(GiveUp::WhenItsTimeIsOver, 10, 20).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frees_the_lock_of_a_waiter_dropped_at_its_turn() {
    races(GiveUp::WhenItIsDropped, 10, 20).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "nightly: ten thousand races"]
async fn nightly_frees_the_lock_of_a_waiter_that_gives_up() {
    races(GiveUp::WhenItsTimeIsOver, 50, 100).await;
    races(GiveUp::WhenItIsDropped, 50, 100).await;
}
