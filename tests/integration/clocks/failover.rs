//! A failover to a master whose clock is ahead or behind: an expiry is an absolute time.

use std::cell::RefCell;

use harness::{Clock, Sentinels, ServerBuilder};
use redis::AsyncTypedCommands as _;
use tokio::time::timeout;

use crate::support::{FENCE_KEY, PATIENCE, draw_fence, ms, patient, pttl, unprefixed, wait_until};

/// Starts a master with the right time, and two replicas whose clocks are this many seconds ahead.
async fn start(ahead: i64) -> (Sentinels, [Clock; 2]) {
    let (right, wrong) = (Clock::new(), Clock::new());
    wrong.set(ahead);
    // The master starts first, and the sentinels last.
    let clocks = RefCell::new(vec![wrong.clone(), wrong.clone(), right.clone()]);
    let settings = |server: ServerBuilder| match clocks.borrow_mut().pop() {
        Some(clock) => server.clock(&clock),
        None => server,
    };
    (Sentinels::start_with("lock", settings).await, [right, wrong])
}

/// Kills the master and waits for a new one, whose clock is wrong.
async fn fail_over(sentinels: &Sentinels) {
    let master = &sentinels.servers()[0];
    master.kill();
    sentinels.wait_until_replaced(master.port()).await;
}

/// The holder notices with its next renewal, although all replicas have acknowledged the lock;
/// until then, fences order the two holders.
#[tokio::test]
async fn loses_a_lease_early_when_the_next_clock_is_ahead() {
    let (sentinels, _clocks) = start(120).await;
    let locks = patient().replicas(2).connect(sentinels.url()).await.unwrap();
    let other = unprefixed().connect(sentinels.url()).await.unwrap();
    let older = locks.lock("k").fenced().ttl(ms(100_000)).renew(false).await.unwrap();
    let renewed = locks.lock("renewed").ttl(ms(15_000)).await.unwrap();
    assert!(other.lock("k").fenced().await.unwrap_err().is_busy());
    fail_over(&sentinels).await;
    let younger = other.lock("k").fenced().wait(PATIENCE).await.unwrap();

    assert!(!older.is_lost(), "the lease was lost early");
    assert!(younger.fence().unwrap() > older.fence().unwrap());
    timeout(PATIENCE, renewed.lost()).await.expect("the loss is reported");
    younger.release().await.unwrap();
}

#[tokio::test]
async fn keeps_a_lock_when_the_next_masters_clock_is_behind() {
    let (sentinels, _clocks) = start(-50).await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    let released = locks.lock("released").fenced().renew(false).await.unwrap();
    let held = locks.lock("held").fenced().ttl(PATIENCE).await.unwrap();
    sentinels.servers()[0].wait_for_replicas(2).await;
    fail_over(&sentinels).await;
    let mut redis = sentinels.master().await.connection().await;
    assert!(pttl(&mut redis, "released").await > 50_000);

    released.release().await.unwrap();
    assert_eq!(pttl(&mut redis, "released").await, -2);
    let is_renewed = async || (1..=20_000).contains(&pttl(&mut redis, "held").await);
    held.run(wait_until("the lock is renewed", is_renewed)).await.unwrap();
    let fence = held.fence().unwrap();
    held.release().await.unwrap();
    assert!(draw_fence(locks.lock("held")).await > fence);
}

/// The clock is behind by nearly the minute that each failover adds to the fences.
#[tokio::test]
async fn grows_fences_when_the_clock_of_the_next_master_is_behind() {
    let (sentinels, _clocks) = start(-55).await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    let fence = draw_fence(locks.lock("k")).await;
    let master = &sentinels.servers()[0];
    master.connection().await.set(FENCE_KEY, 7).await.unwrap();
    master.wait_for_replicas(2).await;
    fail_over(&sentinels).await;
    assert!(draw_fence(locks.lock("k").wait(PATIENCE)).await > fence);
}
