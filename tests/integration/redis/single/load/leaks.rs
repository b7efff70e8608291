//! Leaks in this process and on the server. Each test runs in a process of its own.

use std::future::{IntoFuture as _, pending};
use std::hint::black_box;
use std::mem;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{self, StreamExt as _};
use harness::eventually;
use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::time::{sleep, timeout};

use super::size::Size;
use crate::support::{
    EXPIRING_TTL, FENCES, SHORTLY, TIMEOUT, count_keys, is_renewal, ms, occupy, setup,
    setup_with_proxy, unprefixed, woken_within,
};

/// The bytes by which tables and buffers may grow when more calls than before happen to overlap.
pub(super) const SLACK: usize = 100_000;

/// Just enough keys for the smallest leak, of eight bytes with each, to exceed the slack. `soak` takes a million.
const KEYS: usize = SLACK / 8 + 1_000;

#[redis_lock(key = "order:<id>", ttl = "60s", manager = locks)]
async fn pay(locks: &LockManager, id: usize, how: usize) -> Result<(), LockError> {
    match how {
        1 => resume_unwind(Box::new("on purpose")), // without a backtrace, which takes long
        2 => pending().await,
        _ => {}
    }
    Ok(())
}

/// Calls with distinct ids, 50 at a time.
pub(crate) async fn pay_many(locks: &LockManager, ids: std::ops::Range<usize>) {
    let calls = stream::iter(ids).for_each_concurrent(50, |id| async move {
        pay(locks, id, 0).await.unwrap();
    });
    calls.await;
}

#[tokio::test]
async fn leaks_nothing_per_key() {
    if !harness::in_own_process().await {
        return;
    }
    let (server, _, mut redis) = setup().await;
    let locks = unprefixed().timeout(SHORTLY).connect(server.url()).await.unwrap();
    pay_many(&locks, 0..500).await;
    let before = Size::now();
    pay_many(&locks, 500..500 + KEYS).await;
    before.assert_no_growth(SLACK).await;
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test(start_paused = true)]
async fn leaks_nothing_per_key_in_memory() {
    if !harness::in_own_process().await {
        return;
    }
    let locks = LockManager::in_memory();
    pay_many(&locks, 0..500).await;
    let before = Size::now();
    pay_many(&locks, 500..500 + KEYS).await;
    before.assert_no_growth(SLACK).await;
    // Also for locks that are never released. Few are held at a time, because the table keeps its largest size.
    for round in 0..80 {
        for id in 0..100 {
            let lock = locks.lock(format!("kept:{round}:{id}")).min_hold(ms(10));
            lock.await.unwrap().release().await.unwrap();
        }
        sleep(ms(12)).await;
    }
    pay_many(&locks, 0..2_000).await;
    before.assert_no_growth(SLACK).await;
}

/// The tests of this file would find the smallest leak that occurs with each key.
#[tokio::test(start_paused = true)]
async fn notices_a_leak_of_eight_bytes_per_key() {
    if !harness::in_own_process().await {
        return;
    }
    let before = Size::now();
    (0..KEYS as u64).for_each(|id| mem::forget(black_box(Box::new(id))));
    let failure =
        AssertUnwindSafe(before.assert_no_growth(SLACK)).catch_unwind().await.unwrap_err();
    let message = failure.downcast::<String>().unwrap();
    assert!(message.starts_with("the process has grown"), "{message}");
}

#[tokio::test]
async fn acquires_again_after_a_failed_release() {
    let (_server, proxy, locks, _) = setup_with_proxy(TIMEOUT).await;
    for away in [ms(300), EXPIRING_TTL + ms(400)] {
        let guard = locks.lock("k").ttl(EXPIRING_TTL).await.unwrap();
        proxy.refuse();
        proxy.cut();
        assert!(guard.release().await.unwrap_err().is_unavailable());
        sleep(away).await;
        proxy.accept();
        let again = tokio::spawn(locks.lock("k").wait(SHORTLY).into_future());
        again.await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn leaks_nothing_after_waits_and_expired_leases() {
    const WAITS: usize = 4_000;
    if !harness::in_own_process().await {
        return;
    }
    let (server, proxy, locks, mut redis) = setup_with_proxy(SHORTLY).await;
    for n in 0..50 {
        occupy(&mut redis, &format!("held:{n}"), Duration::from_secs(600)).await;
    }
    let wait = async |n: usize| {
        let key = format!("held:{}", n % 50);
        assert!(locks.lock(key).wait(ms(5)).await.unwrap_err().is_busy());
    };
    let waits = |range: std::ops::Range<usize>| stream::iter(range).for_each_concurrent(50, wait);
    pay_many(&locks, 0..500).await;
    waits(0..500).await;
    let before = Size::now();
    waits(0..WAITS).await;
    before.assert_no_growth(SLACK).await;

    let leases =
        stream::iter(0..100).map(|n| locks.lock(format!("k{n}")).ttl(EXPIRING_TTL).into_future());
    let guards: Vec<_> = leases.buffered(100).map(Result::unwrap).collect().await;
    proxy.refuse();
    proxy.cut();
    for guard in guards {
        woken_within(SHORTLY, guard.lost()).await;
    }
    sleep(EXPIRING_TTL).await; // until the attempted releases give up
    proxy.accept();
    pay_many(&locks, 0..100).await;
    before.assert_no_growth(SLACK).await;
    let log = server.log();
    sleep(EXPIRING_TTL).await; // long enough for a renewal
    log.settle().await;
    assert_eq!(log.count(|entry| is_renewal(entry, "1500")), 0, "an expired lease was renewed");
    assert_eq!(count_keys(&mut redis).await, 50);
}

#[tokio::test]
async fn leaves_no_keys_after_calls_that_fail() {
    const CALLS: usize = 2_000;
    if !harness::in_own_process().await {
        return;
    }
    let (server, _, mut redis) = setup().await;
    let locks = unprefixed().timeout(SHORTLY).connect(server.url()).await.unwrap();
    let log = server.log();
    let calls = stream::iter(0..CALLS).for_each_concurrent(50, |id| {
        let locks = locks.clone();
        async move {
            let how = if id % 10 == 0 { 1 + id / 10 % 2 } else { 0 };
            let call = tokio::spawn(async move { pay(&locks, id, how).await });
            let abort = call.abort_handle();
            let outcome = timeout(if how == 2 { ms(100) } else { SHORTLY * 4 }, call).await;
            abort.abort();
            assert_eq!(outcome.is_ok_and(|joined| joined.is_ok()), how == 0, "{id}");
        }
    });
    calls.await;
    eventually("all keys are gone", SHORTLY, async || count_keys(&mut redis).await == 0).await;
    log.settle().await;
    let mut made = 0;
    for entry in log.entries() {
        if entry.is("SET") && !entry.args[1].starts_with(FENCES) {
            made += 1;
            assert_eq!(entry.args[3..], ["NX", "PX", "60000"]);
        }
        assert!(!entry.is("PERSIST") && !entry.is("HSET"), "{entry:?}");
    }
    assert!(made > CALLS * 9 / 10 && made <= CALLS, "{made}");
}
