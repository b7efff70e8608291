//! Acquires with an unknown outcome: the call is dropped while it acquires, or the request or its
//! reply is lost or late. The server may have granted the lock, and then it has to be freed again.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use harness::{Entry, Mode, Proxy, Server, eventually};
use lock_runtime::{LockError, LockManager, redis_lock};
use redis::AsyncTypedCommands as _;
use redis::aio::MultiplexedConnection;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::support::{
    LONG, RENEWED_TTL, SHORTLY, TIMEOUT, count_keys, drop_at, is_acquire, is_grant, is_release,
    is_renewal, ms, setup_with_proxy, unprefixed, wait_for_waiters, wait_until_absent, warm_up,
    words,
};

/// A call without a wait ends after three timeouts at most, and one that wrongly retries after five.
const CALL_LIMIT: Duration = TIMEOUT.saturating_mul(5);

#[redis_lock(key = "orphan:<id>", ttl = "30s", manager = manager)]
async fn run(manager: &LockManager, id: u64, runs: &AtomicU32) -> Result<(), LockError> {
    runs.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

#[tokio::test]
async fn releases_a_lock_whose_reply_was_lost() {
    let (server, proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;
    let (log, runs) = (server.log(), AtomicU32::new(0));
    proxy.to_client(Mode::Lose);
    let cut_off = async {
        log.wait_for(|entry| is_grant(entry, "orphan:64"), SHORTLY).await;
        proxy.to_server(Mode::Lose);
    };

    let (end, ()) = tokio::join!(timeout(CALL_LIMIT, run(&locks, 64, &runs)), cut_off);

    assert!(end.expect("the call ends").unwrap_err().is_unavailable());

    assert_eq!(runs.load(Ordering::Relaxed), 0);
    assert!(redis.exists("orphan:64").await.unwrap(), "it cannot be released yet");
    proxy.both_ways(Mode::Pass);
    wait_until_absent(&mut redis, "orphan:64", SHORTLY).await;
    // A handshake that has begun during the loss still fails, and so would a call that joins it.
    let is_connected = async || locks.holder("orphan:64").await.is_ok();
    harness::eventually("the manager is connected", SHORTLY, is_connected).await;
    run(&locks, 64, &runs).await.unwrap();
}

#[tokio::test]
async fn leaves_nothing_of_a_call_dropped_during_its_request() {
    #[redis_lock(key = "dropped-call:<round>", ttl = "30s", manager = manager)]
    async fn hold(manager: &LockManager, round: u64) -> Result<(), LockError> {
        std::future::pending().await
    }

    let (server, proxy, locks, mut redis) = setup_with_proxy(LONG).await;
    let log = server.log();
    proxy.to_client(Mode::Delay(ms(3))); // some are dropped before the reply, some after it
    for round in 0..100 {
        let sent = proxy.until_sent(format!("dropped-call:{round}\r\n"));
        let dropped = async {
            sent.await;
            sleep(ms(round % 6)).await;
        };
        drop_at(hold(&locks, round), dropped).await;
    }

    for round in 0..100 {
        wait_until_absent(&mut redis, &format!("dropped-call:{round}"), SHORTLY).await;
    }
    log.settle().await;
    let locked = |entry: &Entry| entry.is("SET") && entry.args[1].starts_with("dropped-call:");
    assert_eq!(log.count(locked), 100);
    assert_eq!(log.count(|entry| is_renewal(entry, "30000")), 0);
}

/// The request reaches a busy server, and the caller is gone when its turn comes.
#[tokio::test]
async fn leaves_nothing_of_a_call_dropped_before_its_turn() {
    let (server, proxy, locks, mut redis) = setup_with_proxy(LONG).await;
    let (log, runs) = (server.log(), AtomicU32::new(0));
    harness::run(&mut redis, "CLIENT PAUSE 60000 WRITE").await;
    drop_at(run(&locks, 1, &runs), proxy.until_sent("orphan:1")).await;
    harness::run(&mut redis, "CLIENT UNPAUSE").await;

    log.wait_for(|entry| is_grant(entry, "orphan:1"), SHORTLY).await;
    wait_until_absent(&mut redis, "orphan:1", SHORTLY).await;
    assert_eq!(runs.load(Ordering::Relaxed), 0);
}

/// The caller does not know whether the request was sent, so the clean-up follows anyway.
#[tokio::test(flavor = "current_thread")]
async fn leaves_nothing_of_a_call_dropped_before_sending() {
    let (server, _proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;
    let (log, runs) = (server.log(), AtomicU32::new(0));
    for id in 200..250 {
        let end = run(&locks, id, &runs).now_or_never(); // polled once, and dropped
        assert!(end.is_none(), "{end:?}");
    }
    // The first request found the connection idle, and went out at once.
    log.wait_for(|entry| is_release(entry, "orphan:200"), SHORTLY).await;
    wait_until_absent(&mut redis, "orphan:200", SHORTLY).await;
    locks.shutdown_within(SHORTLY * 4).await;
    log.settle().await;
    for id in 201..250 {
        assert!(log.commands_on(&format!("orphan:{id}")).is_empty(), "a request was sent");
    }
    assert_eq!(runs.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn releases_a_lock_granted_after_the_error() {
    let (server, _proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;
    let (log, runs) = (server.log(), AtomicU32::new(0));
    harness::run(&mut redis, "CLIENT PAUSE 60000 WRITE").await;

    let end = timeout(CALL_LIMIT, run(&locks, 3, &runs)).await.expect("the call ends");

    assert!(matches!(end, Err(LockError::Unavailable { .. })), "{end:?}");

    assert!(words(&log, "orphan:3").is_empty(), "the server has not run it yet");
    harness::run(&mut redis, "CLIENT UNPAUSE").await;
    log.wait_for(|entry| is_grant(entry, "orphan:3"), SHORTLY).await;
    wait_until_absent(&mut redis, "orphan:3", SHORTLY).await;
    assert_eq!(runs.load(Ordering::Relaxed), 0);
}

/// A call that waits retries, and must not wait for its own lock.
#[tokio::test]
async fn acquires_again_after_a_reply_was_cut_off() {
    #[redis_lock(key = "f04", ttl = "30s", wait = "20s", manager = manager)]
    async fn patient(manager: &LockManager) -> Result<(), LockError> {
        Ok(())
    }

    let (server, proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;
    let log = server.log();
    proxy.lose_reply_to("f04");
    let cut = async {
        log.wait_for(|entry| is_grant(entry, "f04"), SHORTLY).await;
        proxy.cut();
    };
    let (end, ()) = tokio::join!(patient(&locks), cut);

    end.unwrap();
    wait_until_absent(&mut redis, "f04", SHORTLY).await;
    log.settle().await;
    let tokens = words(&log, "f04");
    assert!(tokens.len() > 1 && tokens[0] != tokens[1], "{tokens:?}");
}

/// A clean-up on another connection overtakes the attempt that is still in transit.
#[tokio::test]
async fn cleans_up_after_a_late_attempt() {
    let (server, proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;
    let (log, runs) = (server.log(), AtomicU32::new(0));
    bypass(&proxy, &server).await;
    proxy.to_server(Mode::Hold);
    let end = run(&locks, 6, &runs).await;
    assert!(matches!(end, Err(LockError::Unavailable { .. })), "{end:?}");
    log.wait_for(|entry| is_release(entry, "orphan:6"), SHORTLY * 3).await;
    assert!(words(&log, "orphan:6").is_empty(), "the attempt has arrived");
    proxy.to_server(Mode::Pass);

    log.wait_for(|entry| is_grant(entry, "orphan:6"), SHORTLY).await;
    wait_until_absent(&mut redis, "orphan:6", SHORTLY).await;
    run(&locks, 6, &runs).await.unwrap();
    log.settle().await;
    let tokens = words(&log, "orphan:6");
    assert!(tokens.len() == 2 && tokens[0] != tokens[1], "{tokens:?}");
    assert_eq!(runs.load(Ordering::Relaxed), 1);
}

/// Returns a manager with a second runtime, and three proxies: for the releases of the manager's thread, for the
/// attempts of that runtime, and the entrance to both. With them, a test can let a release overtake an attempt.
async fn setup_with_two_routes(server: &Server) -> (LockManager, Runtime, [Proxy; 3]) {
    let mut redis = server.connection().await;
    let [for_release, for_attempt] = [(); 2].map(|()| Proxy::start(server.addr()));
    let entrance = Proxy::start(for_release.addr());
    let locks = unprefixed().timeout(SHORTLY).connect(entrance.url()).await.unwrap();

    // A cancelled waiter makes the manager's thread connect, and load the script for releases.
    let held = locks.lock("warm").await.unwrap();
    let waiter = tokio::spawn(locks.lock("warm").wait_forever().into_future());
    wait_for_waiters(&mut redis, "warm", 1).await;
    waiter.abort();
    wait_for_waiters(&mut redis, "warm", 0).await;
    held.release().await.unwrap();

    entrance.redirect_to(for_attempt.addr());
    let runtime = Runtime::new().unwrap();
    let connecting = locks.clone();
    runtime.spawn(async move { warm_up(&connecting).await }).await.unwrap();
    (locks, runtime, [for_release, for_attempt, entrance])
}

/// The connection of the attempt ends with its runtime, so the release has to take another. A server that is behind
/// finds both requests in its sockets, and may read the release first.
#[tokio::test]
async fn cleans_up_after_an_attempt_on_a_closed_connection() {
    let server = Server::start().await;
    let (log, mut redis) = (server.log(), server.connection().await);
    let (locks, runtime, [for_release, for_attempt, _entrance]) =
        setup_with_two_routes(&server).await;
    for_attempt.to_server(Mode::Hold);
    for_release.to_client(Mode::Hold);
    let sent = for_attempt.until_sent("orphan");
    runtime.spawn(locks.lock("orphan").into_future());
    sent.await;
    runtime.shutdown_background();

    log.wait_for(|entry| is_release(entry, "orphan"), SHORTLY).await;
    for_attempt.to_server(Mode::Pass);
    log.wait_for(|entry| is_grant(entry, "orphan"), SHORTLY).await;
    for_release.to_client(Mode::Pass);
    wait_until_absent(&mut redis, "orphan", SHORTLY).await;
}

/// The release frees a lock that was handed to the waiter, and the waiter's late poll takes it again.
#[tokio::test]
async fn cleans_up_after_a_poll_on_a_closed_connection() {
    let server = Server::start().await;
    let mut redis = server.connection().await;
    let (locks, runtime, [for_release, for_poll, _entrance]) = setup_with_two_routes(&server).await;
    let held = locks.lock("orphan").await.unwrap();
    runtime.spawn(locks.lock("orphan").wait_forever().into_future());
    wait_for_waiters(&mut redis, "orphan", 1).await;
    let sent = for_poll.until_sent("orphan");
    for_poll.to_server(Mode::Hold);
    sent.await;
    for_poll.to_client(Mode::Hold);
    held.release().await.unwrap();
    for_release.to_client(Mode::Hold);
    runtime.shutdown_background();

    wait_until_absent(&mut redis, "orphan", SHORTLY).await;
    let log = server.log();
    for_poll.to_server(Mode::Pass);
    log.wait_for(|entry| is_grant(entry, "orphan"), SHORTLY).await;
    for_release.to_client(Mode::Pass);
    wait_until_absent(&mut redis, "orphan", SHORTLY).await;
}

/// Repeats a client's request on the server, as a client library with retries would.
async fn repeat(redis: &mut MultiplexedConnection, request: &Entry) {
    redis::cmd(request.name()).arg(&request.args[1..]).exec_async(redis).await.unwrap();
}

#[tokio::test]
async fn expires_the_grant_of_a_repeated_request() {
    #[redis_lock(key = "f07", ttl = "2s", manager = manager)]
    async fn work(manager: &LockManager, runs: &AtomicU32) -> Result<(), LockError> {
        runs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    let (server, _proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;
    let (log, runs) = (server.log(), AtomicU32::new(0));
    work(&locks, &runs).await.unwrap();
    let request = log.wait_for(|entry| is_grant(entry, "f07"), SHORTLY).await;
    let repeated = Instant::now();
    repeat(&mut redis, &request).await;
    let token = &words(&log, "f07")[0];
    assert_eq!(redis.get("f07").await.unwrap().as_ref(), Some(token));

    let guard = locks.lock("f07").wait(SHORTLY).await.unwrap();
    let waited = repeated.elapsed();
    assert!(waited > ms(1_990), "{waited:?}");
    log.settle().await;
    assert_eq!(log.count(|entry| is_renewal(entry, "2000") && entry.has(token)), 0);
    assert_eq!(runs.load(Ordering::Relaxed), 1);
    guard.release().await.unwrap();
}

/// The lock is handed to a waiter that has already released it, and expires.
#[tokio::test]
async fn expires_the_grant_of_a_repeated_poll() {
    let (server, _proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;
    let log = server.log();
    let wait = || tokio::spawn(locks.lock("k").ttl(RENEWED_TTL).wait(SHORTLY * 2).into_future());
    let guard = locks.lock("k").await.unwrap();
    let waiting = wait();
    wait_for_waiters(&mut redis, "k", 1).await;
    guard.release().await.unwrap();
    waiting.await.unwrap().unwrap().release().await.unwrap();
    log.settle().await;
    let token = words(&log, "k").pop().unwrap();
    let poll = log.wait_for(|entry| is_acquire(entry, "k") && entry.has(&token), SHORTLY).await;

    let guard = locks.lock("k").await.unwrap();
    repeat(&mut redis, &poll).await;
    let waiting = wait();
    wait_for_waiters(&mut redis, "k", 2).await;
    guard.release().await.unwrap();

    assert_eq!(redis.get("k").await.unwrap(), Some(format!("{token}!")), "others wait");
    let guard = waiting.await.unwrap().unwrap();

    log.settle().await;
    assert_eq!(log.count(|entry| is_renewal(entry, "4000") && entry.has(&token)), 0);
    guard.release().await.unwrap();
}

/// Redirects new connections past the proxy.
async fn bypass(proxy: &Proxy, server: &Server) {
    proxy.refuse();
    let listener = TcpListener::bind(proxy.addr()).await.unwrap();
    let addr = server.addr();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(addr).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
}

#[tokio::test]
async fn releases_all_late_grants() {
    let (server, proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;

    proxy.to_server(Mode::Hold);
    let requests = (0..5).map(|n| locks.lock(format!("late:{n}")).into_future());
    for outcome in join_all(requests).await {
        assert!(outcome.unwrap_err().is_unavailable());
    }
    let log = server.log();
    proxy.to_server(Mode::Pass);
    for n in 0..5 {
        log.wait_for(|entry| is_grant(entry, &format!("late:{n}")), SHORTLY).await;
    }

    eventually("all late locks are released", SHORTLY, async || count_keys(&mut redis).await == 0)
        .await;
}
