//! Loss of a lease.

use std::cell::Cell;
use std::future::pending;
use std::thread;
use std::time::Instant;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use harness::{Mode, Proxy, eventually};
use lock_runtime::{LockError, LockManager, LossCause, redis_lock};
use redis::AsyncTypedCommands as _;
use tokio::sync::Notify;
use tokio::sync::oneshot::{self, Sender};
use tokio::time::{sleep, timeout};

use crate::support::{
    AT_ONCE, EXPIRING_TTL, LONG, RENEWED_TTL, SHORTLY, TIMEOUT, assert_stopped_at_deadline,
    is_grant, is_renewal, locked, ms, next_renewal, setup, setup_with_proxy, unprefixed,
    wait_until_absent, woken_within,
};

#[tokio::test]
async fn stops_a_cut_off_holder_before_the_next_grant() {
    let (server, proxy, a, mut redis) = setup_with_proxy(TIMEOUT).await;
    let b = unprefixed().connect(server.url()).await.unwrap();
    let (last, is_held) = (Cell::new(Instant::now()), Notify::new());
    let work = locked(&a, "cut-off", EXPIRING_TTL, async {
        proxy.both_ways(Mode::Lose);
        is_held.notify_one();
        loop {
            last.set(Instant::now());
            sleep(ms(1)).await;
        }
    });
    let other = async {
        is_held.notified().await;
        let guard = b.lock("cut-off").wait(LONG).await.unwrap();
        (guard, Instant::now(), redis.get("cut-off").await.unwrap())
    };
    let (end, (guard, granted, token)) = tokio::join!(timeout(2 * SHORTLY, work), other);

    let end: Result<(), _> = end.expect("the call ends");
    assert!(matches!(end, Err(LockError::Lost { cause: LossCause::Expired, .. })), "{end:?}");
    let last = last.get();
    assert!(last < granted, "a step {:?} after the next holder began", last - granted);
    sleep(ms(300)).await; // A still tries to release its lock
    proxy.both_ways(Mode::Pass);
    a.shutdown_within(SHORTLY * 4).await;
    assert_eq!(redis.get("cut-off").await.unwrap(), token);
    guard.release().await.unwrap();
}

#[tokio::test]
async fn stops_only_the_call_whose_key_is_gone() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let keep = async |key| {
        let is_renewed = async || log.count(|entry| entry.is("PEXPIRE") && entry.has(key)) >= 2;
        locked(&locks, key, RENEWED_TTL, eventually("two renewals", LONG, is_renewed)).await
    };
    let lose = locked(&locks, "two", RENEWED_TTL, async {
        redis.del("two").await.unwrap();
        sleep(LONG).await;
    });
    let (one, two, three) = tokio::join!(keep("one"), lose, keep("three"));

    assert!(matches!(&two, Err(LockError::Lost { key, .. }) if key.as_str() == "two"), "{two:?}");
    one.and(three).unwrap();
}

/// No reply and no timeout can end the call.
#[tokio::test]
async fn ends_an_unrenewable_lease_at_its_deadline() {
    let (_server, proxy, locks, mut redis) = setup_with_proxy(LONG).await;
    let call = locked(&locks, "k", EXPIRING_TTL, async {
        proxy.both_ways(Mode::Hold);
        pending::<()>().await;
    });
    let end = woken_within(EXPIRING_TTL + AT_ONCE, call).await;

    assert!(matches!(end, Err(LockError::Lost { cause: LossCause::Expired, .. })), "{end:?}");
    proxy.both_ways(Mode::Pass);
    wait_until_absent(&mut redis, "k", SHORTLY).await;
}

/// Renewals fail quickly and many times, each with a certain outcome.
#[tokio::test]
async fn keeps_the_deadline_when_renewals_fail() {
    let (_server, proxy, locks, _) = setup_with_proxy(TIMEOUT).await;
    let guard = locks.lock("k").ttl(EXPIRING_TTL).await.unwrap();
    proxy.refuse();
    proxy.cut();
    assert_stopped_at_deadline(&guard).await;
}

/// The server has renewed the lease, but the client does not know it.
#[tokio::test]
async fn keeps_the_deadline_without_a_reply_to_a_renewal() {
    let (server, proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;
    let (log, guard) = (server.log(), locks.lock("k").ttl(RENEWED_TTL).await.unwrap());
    next_renewal(&guard.lease()).await;
    proxy.to_client(Mode::Lose);

    assert_stopped_at_deadline(&guard).await;
    drop(guard);
    proxy.to_client(Mode::Pass);
    log.settle().await;
    assert!(log.count(|entry| entry.is("PEXPIRE")) > 1, "no further renewal has arrived");
    wait_until_absent(&mut redis, "k", SHORTLY).await;
}

/// The silent connection is replaced after a timeout or after two late renewals, whichever comes first. The latter take
/// more than half of the time that the lease has left, so the ttl is longer than usual.
#[tokio::test]
async fn repeats_a_renewal_without_a_reply() {
    join_all([TIMEOUT, LONG].map(async |timeout| {
        let (server, proxy, locks, _) = setup_with_proxy(timeout).await;
        let (log, guard) = (server.log(), locks.lock("silent").ttl(ms(10_000)).await.unwrap());
        proxy.lose_reply_to("silent"); // of the renewal; its connection gets no further replies
        next_renewal(&guard.lease()).await;
        proxy.to_client(Mode::Pass); // cuts that connection, or the release would wait for the first renewal
        guard.release().await.unwrap();
        log.settle().await;
        assert!(log.count(|entry| is_renewal(entry, "10000")) >= 2);
    }))
    .await;
}

/// The body has returned in time, whatever happens to the release.
#[tokio::test]
async fn keeps_the_result_when_the_release_or_its_reply_is_late() {
    #[redis_lock(key = "f34", ttl = EXPIRING_TTL, renew = false, manager = manager)]
    async fn work(manager: &LockManager, slow_down: impl FnOnce()) -> Result<u64, LockError> {
        slow_down();
        Ok(7)
    }

    let late = EXPIRING_TTL + ms(100);
    for direction in [Proxy::to_server, Proxy::to_client] {
        let (_server, proxy, locks, _) = setup_with_proxy(LONG).await;
        let start = Instant::now();
        assert_eq!(work(&locks, || direction(&proxy, Mode::Delay(late))).await.unwrap(), 7);
        assert!(start.elapsed() > late, "nothing was late");
    }
}

/// The work cannot be stopped, but it can check the lease.
#[tokio::test]
async fn lets_work_on_another_thread_see_the_loss() {
    #[redis_lock(key = "f36", ttl = RENEWED_TTL, lease = lease, manager = manager)]
    async fn work(manager: &LockManager, seen: Sender<LossCause>) -> Result<(), LockError> {
        let blocking = tokio::task::spawn_blocking(move || {
            while !lease.is_lost() {
                thread::sleep(ms(1));
            }
            let cause = lease.lost().now_or_never().expect("the lease is lost");
            seen.send(cause).expect("the test receives it");
        });
        blocking.await.expect("no panic");
        unreachable!("the body continues")
    }

    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let (seen, received) = oneshot::channel();
    let (end, ()) = tokio::join!(work(&locks, seen), async {
        log.wait_for(|entry| is_grant(entry, "f36"), SHORTLY).await;
        redis.del("f36").await.unwrap();
    });
    assert!(matches!(end, Err(LockError::Lost { cause: LossCause::Taken, .. })), "{end:?}");
    assert_eq!(timeout(SHORTLY, received).await.unwrap().unwrap(), LossCause::Taken);
}
