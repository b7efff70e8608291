//! Long holds: `max_hold` ends them, a body that blocks its thread keeps its lock, and no renewal
//! extends the key beyond its ttl.

use std::future::pending;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use harness::{Entry, eventually};
use lock_runtime::{LockError, LockManager, LossCause, redis_lock};
use tokio::time::sleep;

use crate::support::{
    AT_ONCE, LONG, RENEWED_TTL, SHORTLY, is_grant, is_renewal, locked, ms, pttl, setup,
    wait_until_absent, woken_within, words,
};

static BLOCKING: AtomicBool = AtomicBool::new(false);

/// Blocks its thread for as long as two renewals take, and so for longer than its ttl.
#[redis_lock(key = "blocked:<id>", ttl = RENEWED_TTL, manager = manager)]
async fn block(manager: LockManager, id: u64, blocking: &AtomicBool) -> Result<(), LockError> {
    blocking.store(true, Ordering::SeqCst);
    std::thread::sleep(ms(6_500));
    blocking.store(false, Ordering::SeqCst);
    Ok(())
}

#[redis_lock(key = "blocked:<id>", ttl = "30s", wait = "60s", manager = manager)]
async fn follow(manager: LockManager, id: u64, blocking: &AtomicBool) -> Result<(), LockError> {
    assert!(!blocking.load(Ordering::SeqCst), "two bodies run");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_the_lock_while_the_body_blocks_its_thread() {
    let (server, locks, _) = setup().await;
    let log = server.log();
    let call = tokio::spawn(block(locks.clone(), 71, &BLOCKING));
    log.wait_for(|entry| is_grant(entry, "blocked:71"), SHORTLY).await;
    let next = tokio::spawn(follow(locks, 71, &BLOCKING));

    call.await.unwrap().unwrap();
    next.await.unwrap().unwrap();
    log.settle().await;
    let token = &words(&log, "blocked:71")[0];
    assert!(log.count(|entry| is_renewal(entry, "4000") && entry.has(token)) >= 2);
}

/// Renewals run on their own thread, so even the only thread of a runtime may be blocked.
#[tokio::test(flavor = "current_thread")]
async fn keeps_the_lock_while_the_body_blocks_the_only_thread() {
    let (server, locks, _) = setup().await;
    let log = server.log();
    block(locks, 72, &AtomicBool::new(false)).await.unwrap();
    log.settle().await;
    let token = &words(&log, "blocked:72")[0];
    assert!(log.count(|entry| is_renewal(entry, "4000") && entry.has(token)) >= 2);
}

#[tokio::test]
async fn stops_a_stuck_body_at_max_hold() {
    #[redis_lock(key = "stuck-body", ttl = RENEWED_TTL, max_hold = "4500ms", manager = manager)]
    async fn stuck(manager: &LockManager) -> Result<(), LockError> {
        pending().await
    }

    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let start = Instant::now();
    let end = woken_within(ms(4_500) + AT_ONCE, stuck(&locks)).await;
    let held = start.elapsed();

    assert!(matches!(end, Err(LockError::Lost { cause: LossCause::MaxHold, .. })), "{end:?}");
    assert!(held >= ms(4_500), "{held:?}");
    wait_until_absent(&mut redis, "stuck-body", SHORTLY).await;
    sleep(ms(1_500)).await; // until the next renewal would have been sent
    log.settle().await;
    // A renewal that leaves just before `max_hold` arrives just after it, so this goes by the order of the commands, and
    // not by their times. The watchdog sends the release on the connection of its renewals.
    let entries = log.entries();
    let release = entries.iter().position(|entry| entry.is("DEL")).unwrap();
    let renewals = |part: &[Entry]| part.iter().filter(|entry| is_renewal(entry, "4000")).count();
    assert!(renewals(&entries[..release]) > 0, "{entries:#?}");
    assert_eq!(renewals(&entries[release..]), 0, "{entries:#?}");
}

#[tokio::test]
async fn never_exceeds_the_ttl() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let is_renewed_twice = async || {
        let left = pttl(&mut redis, "k").await;
        assert!(left <= 4_000, "PTTL is {left}");
        log.count(|entry| entry.is("PEXPIRE")) >= 2
    };
    locked(&locks, "k", RENEWED_TTL, eventually("two renewals", LONG, is_renewed_twice))
        .await
        .unwrap();
    assert_eq!(log.count(|entry| entry.is("PEXPIRE") && entry.args[2] != "4000"), 0);
}

/// Nothing can release it, so only `max_hold` ends the hold while the process lives.
#[tokio::test]
async fn ends_a_leaked_guard_at_max_hold() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let bounded = locks.lock("bounded").ttl(RENEWED_TTL).max_hold(ms(4_500)).await.unwrap();
    let unbounded = locks.lock("unbounded").ttl(RENEWED_TTL).await.unwrap();
    let lease = bounded.lease();
    mem::forget((bounded, unbounded));

    let cause = woken_within(SHORTLY * 2, lease.lost()).await;
    assert_eq!(cause, LossCause::MaxHold);
    wait_until_absent(&mut redis, "bounded", RENEWED_TTL + AT_ONCE).await;
    locks.lock("bounded").await.unwrap().release().await.unwrap();
    log.settle().await;
    for (key, renewals) in [("bounded", 1), ("unbounded", 2)] {
        assert!(log.count(|entry| entry.is("PEXPIRE") && entry.has(key)) >= renewals, "{key}");
    }
    assert!(locks.lock("unbounded").await.unwrap_err().is_busy());
}
