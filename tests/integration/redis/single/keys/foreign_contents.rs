//! Keys of the lock with foreign contents, and with times ahead of or behind the clock.

use harness::{Mode, Server, eventually, run};
use lock_runtime::LockError;
use redis::AsyncTypedCommands as _;
use redis::aio::MultiplexedConnection;
use tokio::task::JoinSet;

use crate::support::{
    FENCE_KEY, FENCES, LIMITS, LONG, QUEUE, SHORTLY, WAITING, fails_at_once, grants_in_order, pttl,
    setup, setup_with_proxy, unprefixed, wait_for_waiters, wait_until_absent,
};

/// A well-formed word without an owner.
const NO_OWNER: &str = "w10123456789ab-0123456789abcdef0123456789abcdef";

/// Returns the value of a key and its ttl.
async fn content(redis: &mut MultiplexedConnection, key: &str) -> (Vec<u8>, i64) {
    let dump = redis::cmd("DUMP").arg(key).query_async(redis).await.unwrap();
    (dump, pttl(redis, key).await)
}

/// Returns whether the error names the lock, the server and the key.
fn explains(error: &LockError, server: &Server, key: &str) -> bool {
    let text = error.to_string();
    let parts = [r#"lock "k""#, &server.addr().to_string(), key];
    error.is_unavailable() && parts.iter().all(|part| text.contains(part))
}

#[tokio::test]
async fn reports_and_keeps_a_foreign_counter() {
    let (server, locks, mut redis) = setup().await;
    let foreign = [
        format!("RPUSH {FENCE_KEY} mine"),
        format!("SET {FENCE_KEY} abc"),
        format!("SET {FENCE_KEY} 9007199254740993"),
    ];
    for command in foreign {
        let guard = locks.lock("k").fenced().await.unwrap();
        let waiting = tokio::spawn(locks.lock("k").fenced().wait(SHORTLY).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        redis.del(FENCE_KEY).await.unwrap();
        run(&mut redis, &command).await;
        let before = content(&mut redis, FENCE_KEY).await;

        guard.release().await.unwrap();
        for error in
            [waiting.await.unwrap().unwrap_err(), fails_at_once(locks.lock("k").fenced()).await]
        {
            assert!(explains(&error, &server, FENCES), "{error}");
        }
        let error = locks.lock("k").fenced().await.unwrap_err();
        assert!(explains(&error, &server, FENCES), "{error}");
        wait_until_absent(&mut redis, "k", SHORTLY).await;
        assert_eq!(content(&mut redis, FENCE_KEY).await, before);

        redis.del(FENCE_KEY).await.unwrap();
        locks.lock("k").fenced().await.unwrap().release().await.unwrap();
    }
}

/// Foreign data in `LIMITS` must fail the call. Otherwise waiters with `permits` would silently run one at a time.
#[tokio::test]
async fn reports_and_keeps_foreign_limits() {
    let (_server, locks, mut redis) = setup().await;
    let _guard = locks.lock("k").await.unwrap();
    redis.set(LIMITS, "mine").await.unwrap();

    // Cover both writes to `LIMITS`: `ZREM` for a call without a `wait`, and `ZADD` for a call with one.
    for request in [locks.lock("k"), locks.lock("k").wait(SHORTLY)] {
        let error = request.permits(2).await.unwrap_err();
        assert!(error.is_unavailable() && error.to_string().contains("WRONGTYPE"), "{error}");
    }
    assert_eq!(redis.get(LIMITS).await.unwrap().as_deref(), Some("mine"));
}

/// As after a clock that went back: dead waiters were last seen in the future.
#[tokio::test]
async fn skips_dead_waiters_seen_in_the_future() {
    let (_server, locks, mut redis) = setup().await;
    // One has an inbox without subscribers, and is skipped. The other has no inbox, so its short lease has to expire.
    for entry in ["9999999999999 60000 0 lock-runtime:absent:0", "9999999999999 600 0 "] {
        let guard = locks.lock("k").fenced().await.unwrap();
        redis.zadd(QUEUE, NO_OWNER, 0).await.unwrap();
        redis.hset(WAITING, NO_OWNER, entry).await.unwrap();
        redis::pipe().expire(QUEUE, 60).expire(WAITING, 60).exec_async(&mut redis).await.unwrap();
        let waiting = tokio::spawn(locks.lock("k").fenced().wait(SHORTLY).into_future());
        wait_for_waiters(&mut redis, "k", 2).await;

        guard.release().await.unwrap();
        let guard = waiting.await.unwrap().unwrap();

        guard.release().await.unwrap();
        wait_until_absent(&mut redis, WAITING, SHORTLY).await;
    }
}

/// As after a clock that went back: the counter is ahead of it.
#[tokio::test]
async fn serves_waiters_in_order_when_the_clock_is_behind() {
    let (server, locks, mut redis) = setup().await;
    let (log, guard) = (server.log(), locks.lock("k").fenced().await.unwrap());
    redis.set(FENCE_KEY, guard.fence().unwrap().get() + 3_600_000_000).await.unwrap();
    let turns: JoinSet<()> = (0..8)
        .map(|_| {
            let request = locks.lock("k").fenced().wait(SHORTLY);
            async { request.await.unwrap().release().await.unwrap() }
        })
        .collect();
    wait_for_waiters(&mut redis, "k", 8).await;
    guard.release().await.unwrap();
    turns.join_all().await;
    log.settle().await;
    assert_eq!(grants_in_order(&log, "k").len(), 9);
}

/// As after a clock that was set ahead: no waiter seems to have polled lately.
#[tokio::test]
async fn requeues_waiters_that_seem_dead() {
    let (server, proxy, locks, mut redis) = setup_with_proxy(LONG).await;
    let holder = unprefixed().connect(server.url()).await.unwrap();
    let guard = holder.lock("k").fenced().await.unwrap();
    let waiting = [(); 5].map(|()| {
        let request = locks.lock("k").fenced().wait(SHORTLY * 2);
        tokio::spawn(async { request.await.unwrap().release().await.unwrap() })
    });
    wait_for_waiters(&mut redis, "k", 5).await;
    proxy.to_server(Mode::Hold); // a poll would renew its entry
    for (token, _) in redis.hgetall(WAITING).await.unwrap() {
        redis.hset(WAITING, token, "1 600 0 lock-runtime:absent:0").await.unwrap();
    }

    guard.release().await.unwrap();
    assert!(!redis.exists("k").await.unwrap(), "a waiter was considered alive");
    proxy.to_server(Mode::Pass);
    for waiting in waiting {
        waiting.await.unwrap();
    }
}

#[tokio::test]
async fn ignores_turns_in_the_future() {
    let (_server, locks, mut redis) = setup().await;
    for name in ["turn", "since", "others"] {
        let guard = locks.lock("k").fenced().await.unwrap();
        let waiting = tokio::spawn(locks.lock("k").fenced().wait(SHORTLY).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        redis.hset(WAITING, name, "9999999999999").await.unwrap();

        guard.release().await.unwrap();
        assert!(redis.exists("k").await.unwrap(), "{name}: the lock was not handed over");
        let guard = waiting.await.unwrap().unwrap();

        let waiting = tokio::spawn(locks.lock("k").fenced().wait(SHORTLY).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        redis.hset(WAITING, name, "9999999999999").await.unwrap();
        redis.del("k").await.unwrap();
        assert!(locks.lock("k").fenced().await.unwrap_err().is_busy());
        assert!(guard.release().await.unwrap_err().is_lost());
        waiting.await.unwrap().unwrap().release().await.unwrap();
        eventually("the queue is gone", SHORTLY, async || !redis.exists(WAITING).await.unwrap())
            .await;
    }
}
