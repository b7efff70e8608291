//! Faults of waiters and of the queue itself.

use std::sync::Mutex;
use std::time::Instant;

use futures_util::future::join_all;
use harness::{Child, Mode, Proxy, Server, eventually, run};
use lock_runtime::{LockError, LockGuard, LockManager, LossCause};
use redis::AsyncTypedCommands as _;
use redis::aio::MultiplexedConnection;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::support::{
    AT_ONCE, LONG, RENEWED_TTL, SHORTLY, count_keys, grants_in_order, is_acquire, is_grant, ms,
    queued_words, setup, spawn_holder, unprefixed, wait_for_waiters,
};

type Waiting = JoinHandle<Result<LockGuard, LockError>>;

/// Queues for the lock `k`. The waiter polls once a second, and counts as dead after three seconds without a poll.
async fn wait(locks: &LockManager, redis: &mut MultiplexedConnection) -> Waiting {
    let before = queued_words(redis, "k").await.len();
    let waiting = tokio::spawn(locks.lock("k").fenced().ttl(RENEWED_TTL).wait(LONG).into_future());
    wait_for_waiters(redis, "k", before + 1).await;
    waiting
}

/// Checks that a released lock goes to the first waiter, and then to the second one.
async fn assert_served_in_order([first, second]: [Waiting; 2], redis: &mut MultiplexedConnection) {
    let next = timeout(SHORTLY, first).await.unwrap().unwrap().unwrap();
    assert!(!second.is_finished());
    next.release().await.unwrap();
    second.await.unwrap().unwrap().release().await.unwrap();
    assert_eq!(count_keys(redis).await, 0);
}

/// Starts another process that queues for the lock `k`.
async fn wait_elsewhere(server: &Server, redis: &mut MultiplexedConnection) -> Child {
    let before = queued_words(redis, "k").await.len();
    let options = [format!("ttl={}", RENEWED_TTL.as_millis()), "wait=20000".to_owned()];
    let other = spawn_holder(&server.url(), "k", &options);
    wait_for_waiters(redis, "k", before + 1).await;
    other
}

/// Releases `k`, and checks that the release itself has handed it to the last waiter, past all others.
async fn release_to_last(guard: LockGuard, redis: &mut MultiplexedConnection) {
    let last = queued_words(redis, "k").await.pop();
    guard.release().await.unwrap();
    assert_eq!(redis.get("k").await.unwrap(), last);
}

fn has_held(other: &Child) -> bool {
    other.lines().iter().any(|line| line == "held")
}

#[tokio::test]
async fn skips_a_killed_waiter() {
    let (server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").fenced().await.unwrap();
    let others =
        [wait_elsewhere(&server, &mut redis).await, wait_elsewhere(&server, &mut redis).await];
    let waiting = wait(&locks, &mut redis).await;
    others.iter().for_each(Child::kill);
    release_to_last(guard, &mut redis).await;
    let next = timeout(SHORTLY, waiting).await.unwrap().unwrap().unwrap();

    next.release().await.unwrap();
    assert_eq!(count_keys(&mut redis).await, 0);
}

/// The poll is repeated on a new connection, under the same token.
#[tokio::test]
async fn keeps_the_place_of_a_waiter_whose_poll_timed_out() {
    let (server, locks, mut redis) = setup().await;
    let proxy = Proxy::start(server.addr());
    let far = unprefixed().connect(proxy.url()).await.unwrap();
    let guard = locks.lock("k").await.unwrap();
    let first = wait(&far, &mut redis).await;
    let second = wait(&locks, &mut redis).await;
    let places = queued_words(&mut redis, "k").await;
    for _ in 0..2 {
        proxy.lose_reply_to(&places[0]);
        proxy.until_sent(&places[0]).await;
        proxy.until_sent(&places[0]).await; // the first poll has timed out
        proxy.until_sent(&places[0]).await; // the regular poll after the reply
        assert_eq!(queued_words(&mut redis, "k").await, places);
    }
    guard.release().await.unwrap();
    assert_served_in_order([first, second], &mut redis).await;
}

#[tokio::test]
async fn keeps_the_place_of_a_waiter_over_a_short_outage() {
    let (server, locks, mut redis) = setup().await;
    let (proxy, log) = (Proxy::start(server.addr()), server.log());
    let far = unprefixed().connect(proxy.url()).await.unwrap();
    let guard = locks.lock("k").await.unwrap();
    let first = wait(&far, &mut redis).await;
    let second = wait(&locks, &mut redis).await;
    let places = queued_words(&mut redis, "k").await;
    let polls = || log.count(|entry| is_acquire(entry, "k") && entry.has(&places[0]));
    for is_polling in [false, true] {
        if is_polling {
            let before = polls();
            proxy.to_client(Mode::Hold);
            eventually("it has polled", SHORTLY, async || polls() > before).await;
        }
        proxy.refuse();
        proxy.cut();
        proxy.to_client(Mode::Pass);
        sleep(ms(500)).await; // it tries to connect
        let before = polls();
        proxy.accept();
        eventually("it has polled again", SHORTLY, async || polls() > before).await;
        assert_eq!(queued_words(&mut redis, "k").await, places);
    }
    guard.release().await.unwrap();
    assert_served_in_order([first, second], &mut redis).await;
}

#[tokio::test]
async fn skips_a_paused_waiter_after_three_intervals() {
    let (server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").fenced().await.unwrap();
    let other = wait_elsewhere(&server, &mut redis).await;
    let waiting = wait(&locks, &mut redis).await;
    other.pause();
    sleep(ms(3_500)).await;
    release_to_last(guard, &mut redis).await;
    let next = waiting.await.unwrap().unwrap();

    // It polls again once it continues, and is next.
    other.resume();
    wait_for_waiters(&mut redis, "k", 1).await;
    assert!(!has_held(&other));
    next.release().await.unwrap();
    other.line_matching("released", SHORTLY).await;
    assert_eq!(count_keys(&mut redis).await, 0);
}

/// The push message arrives long after its lease has expired.
#[tokio::test]
async fn ignores_an_old_push_message_after_a_pause() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let guard = locks.lock("k").fenced().await.unwrap();
    let other = wait_elsewhere(&server, &mut redis).await;
    let token = queued_words(&mut redis, "k").await.remove(0);
    let waiting = wait(&locks, &mut redis).await;
    other.pause();
    let released = Instant::now();
    guard.release().await.unwrap();
    log.wait_for(|entry| is_grant(entry, "k") && entry.has(&token), SHORTLY).await;

    let next = waiting.await.unwrap().unwrap();
    assert!(released.elapsed() < RENEWED_TTL + AT_ONCE, "{:?}", released.elapsed());
    log.settle().await;
    let requests = || log.count(|entry| is_acquire(entry, "k") && entry.has(&token));
    let before = requests();
    other.resume();
    eventually("it verifies the push message", SHORTLY, async || requests() > before).await;
    next.run(sleep(ms(300))).await.unwrap();
    assert!(!has_held(&other), "two waiters hold the lock");
    next.release().await.unwrap();
    other.line_matching("released", SHORTLY).await;
}

#[tokio::test]
async fn keeps_the_places_of_reconnecting_waiters() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let managers = [
        unprefixed().connect(server.url()).await.unwrap(),
        unprefixed().connect(server.url()).await.unwrap(),
    ];
    let guard = locks.lock("k").fenced().await.unwrap();
    let turns = (0..6).map(|n| {
        let request = managers[n % 2].lock("k").fenced().wait(LONG);
        tokio::spawn(async { request.await.unwrap().release().await.unwrap() })
    });
    let turns = join_all(turns);
    wait_for_waiters(&mut redis, "k", 6).await;
    let places = queued_words(&mut redis, "k").await;
    let mut times = Vec::new();
    for _ in 0..4 {
        let began = Instant::now();
        let requests =
            |token: &String| log.count(|entry| is_acquire(entry, "k") && entry.has(token));
        let before: Vec<_> = places.iter().map(requests).collect();
        run(&mut redis, "CLIENT KILL TYPE pubsub").await;
        let again =
            async || places.iter().map(requests).zip(&before).all(|(now, before)| now > *before);

        eventually("all have polled again", SHORTLY, again).await;
        times.push(began.elapsed());
        assert_eq!(queued_words(&mut redis, "k").await, places);
    }
    // After the first round, the regular poll is a second away. A stall can delay a round, but not all of them.
    assert!(times[1..].iter().any(|time| *time < ms(800)), "{times:?}");

    guard.release().await.unwrap();
    for turn in turns.await {
        turn.unwrap();
    }

    log.settle().await;
    assert_eq!(grants_in_order(&log, "k").len(), 7);
    assert!(log.count(|entry| entry.is("PUBLISH") && entry.args[2].contains(" held ")) >= 6);
}

#[tokio::test]
async fn polls_after_a_push_message_was_lost() {
    let (server, locks, mut redis) = setup().await;
    let proxy = Proxy::start(server.addr());
    let far = unprefixed().connect(proxy.url()).await.unwrap();
    let log = server.log();
    let guard = locks.lock("k").fenced().await.unwrap();
    let waiting = wait(&far, &mut redis).await;
    proxy.to_client(Mode::Lose);
    guard.release().await.unwrap();
    log.settle().await;
    assert_eq!(grants_in_order(&log, "k").len(), 2, "the lock was handed over");
    proxy.to_client(Mode::Pass);
    let next = timeout(SHORTLY, waiting).await.expect("the waiter polls again").unwrap().unwrap();
    next.release().await.unwrap();
    log.settle().await;
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test]
async fn skips_an_unreachable_waiter_until_it_returns() {
    join_all([Mode::Hold, Mode::Lose].map(async |mode| {
        let (server, locks, mut redis) = setup().await;
        let proxy = Proxy::start(server.addr());
        let far = unprefixed().timeout(ms(2_000)).connect(proxy.url()).await.unwrap();
        let guard = locks.lock("k").fenced().await.unwrap();
        let cut_off = wait(&far, &mut redis).await;
        let waiting = wait(&locks, &mut redis).await;
        proxy.both_ways(mode);
        sleep(ms(3_500)).await;
        release_to_last(guard, &mut redis).await;
        let next = waiting.await.unwrap().unwrap();

        proxy.both_ways(Mode::Pass);
        next.run(sleep(ms(300))).await.unwrap();
        assert!(!cut_off.is_finished(), "{mode:?}: two waiters hold the lock, or one has given up");
        next.release().await.unwrap();
        cut_off.await.unwrap().unwrap().release().await.unwrap();
        eventually("nothing is left", SHORTLY, async || count_keys(&mut redis).await == 0).await;
    }))
    .await;
}

#[tokio::test]
async fn serves_all_waiters_after_a_flush() {
    let (_server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
    let fences = Mutex::new(vec![guard.fence().unwrap()]);
    let turns = join_all((0..8).map(async |_| {
        let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).wait(LONG).await.unwrap();
        fences.lock().unwrap().push(guard.fence().unwrap());
        guard.run(sleep(ms(20))).await.unwrap();
        guard.release().await.unwrap();
    }));
    let flush = async {
        wait_for_waiters(&mut redis, "k", 8).await;
        run(&mut redis, "FLUSHALL SYNC").await;
        timeout(SHORTLY, guard.lost()).await.expect("the holder notices the loss")
    };
    let (_, cause) = tokio::join!(turns, flush);

    assert_eq!(cause, LossCause::Taken);
    let fences = fences.into_inner().unwrap();
    assert_eq!(fences.len(), 9);
    assert!(fences.is_sorted_by(|before, after| before < after), "{fences:?}");
    drop(guard);
    locks.shutdown_within(SHORTLY * 4).await;
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test]
async fn survives_a_script_flush_at_each_step_of_a_wait() {
    let (_server, locks, mut redis) = setup().await;
    for _ in 0..10 {
        let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
        run(&mut redis, "SCRIPT FLUSH").await;
        let waiting = wait(&locks, &mut redis).await;
        run(&mut redis, "SCRIPT FLUSH").await;
        let error = locks.lock("k").fenced().wait(ms(20)).await.unwrap_err();
        assert!(error.is_busy(), "{error}");
        let dropped = wait(&locks, &mut redis).await;
        run(&mut redis, "SCRIPT FLUSH").await;
        dropped.abort();
        wait_for_waiters(&mut redis, "k", 1).await;
        run(&mut redis, "SCRIPT FLUSH").await;
        guard.release().await.unwrap();
        let guard = waiting.await.unwrap().unwrap();
        run(&mut redis, "SCRIPT FLUSH").await;
        guard.release().await.unwrap();
        assert_eq!(count_keys(&mut redis).await, 0);
    }
}

/// Also when the next turn belongs to foreign clients.
#[tokio::test]
async fn hands_over_the_lock_of_a_full_server() {
    let (_server, locks, mut redis) = setup().await;
    for command in ["PING now", "HSET {k}:waiting since 1"] {
        let guard = locks.lock("k").fenced().await.unwrap();
        let waiting = wait(&locks, &mut redis).await;
        run(&mut redis, command).await;
        run(&mut redis, "CONFIG SET maxmemory 1").await;
        let released = guard.release().await;
        run(&mut redis, "CONFIG SET maxmemory 0").await;
        released.unwrap_or_else(|error| panic!("{command}: {error}"));
        waiting.await.unwrap().unwrap().release().await.unwrap();
    }
}
