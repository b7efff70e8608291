//! Holders whose process is paused for a while.

use std::env;

use harness::{Child, Entry, eventually};
use lock_runtime::{LockError, LockManager, redis_lock};
use redis::AsyncTypedCommands as _;
use tokio::time::sleep;

use crate::support::{LONG, SHORTLY, is_renewal, ms, setup, spawn_holder, unprefixed};

#[redis_lock(key = "f19", ttl = "2s", manager = locks)]
async fn walk(locks: &LockManager) -> Result<(), LockError> {
    loop {
        println!("one more step");
        sleep(ms(200)).await; // the process is paused here, not between its last check and a step
    }
}

/// When the process continues, everything is late: the body's own timer, the deadline, the renewal.
#[tokio::test]
async fn stops_a_body_paused_beyond_its_lease() {
    if let Ok(url) = env::var("TEST_REDIS") {
        let end = walk(&unprefixed().connect(url).await.unwrap()).await;
        println!("the end: {}", end.unwrap_err());
        return;
    }
    let (server, locks, mut redis) = setup().await;
    let child = Child::this_test(&[("TEST_REDIS", &server.url())]);
    child.line_matching("step", SHORTLY).await;
    child.pause();
    let next = locks.lock("f19").wait(LONG).await.unwrap();
    let token = redis.get("f19").await.unwrap();
    let before = steps(&child);
    sleep(ms(1_000)).await; // well beyond the lease
    assert_eq!(steps(&child), before);
    child.resume();

    let end = child.line_matching("the end", SHORTLY).await;
    assert!(end.contains("lost"), "{end}");
    assert_eq!(steps(&child), before, "the body continued without the lock");
    next.run(sleep(ms(300))).await.unwrap();
    assert_eq!(redis.get("f19").await.unwrap(), token);
    next.release().await.unwrap();
}

fn steps(child: &Child) -> usize {
    child.lines().iter().filter(|line| line.contains("step")).count()
}

/// Renewals that were due meanwhile are not all made up for, and expired leases are not renewed at
/// all.
#[tokio::test]
async fn sends_few_renewals_after_a_pause() {
    const TASKS: usize = 4;
    let (server, _, _) = setup().await;
    let log = server.log();

    let start = |key, ttl: u64| {
        let options = [format!("ttl={ttl}"), "hold=60000".to_owned(), format!("tasks={TASKS}")];
        spawn_holder(&server.url(), key, &options)
    };
    let [slow, quick] = [start("slow:#", 8_000), start("quick:#", 2_000)];
    for holder in [&slow, &quick] {
        let held = async || holder.lines().iter().filter(|line| *line == "held").count() == TASKS;
        eventually("all are held", SHORTLY, held).await;
        holder.pause();
    }
    // A lease of 8 s misses five routine renewals and its backstop in this time, and ends after 7.5 s.
    sleep(ms(5_500)).await;
    log.settle().await;
    let renewals =
        |key: &str, ttl: &str| log.count(|entry: &Entry| is_renewal(entry, ttl) && entry.has(key));
    let count = || -> Vec<_> {
        let of =
            |n| [renewals(&format!("slow:{n}"), "8000"), renewals(&format!("quick:{n}"), "2000")];
        (0..TASKS).map(of).collect()
    };
    let before = count();
    slow.resume();
    quick.resume();
    let lost = |holder: &Child| holder.lines().iter().filter(|line| *line == "lost").count();
    // On a busy machine, a routine renewal may have come before the pause.
    let is_renewed = |(now, before): (&[usize; 2], &[usize; 2])| now[0] > before[0];
    let has_caught_up =
        async || lost(&quick) == TASKS && count().iter().zip(&before).all(is_renewed);
    eventually("both have caught up", SHORTLY, has_caught_up).await;
    sleep(ms(500)).await; // further renewals would follow at once
    log.settle().await;
    for ([renewed, ended], [renewed_before, ended_before]) in count().into_iter().zip(before) {
        assert!((1..=2).contains(&(renewed - renewed_before)), "{renewed_before}, then {renewed}");
        assert_eq!(ended, ended_before, "an expired lease was renewed");
    }
    assert_eq!((lost(&slow), lost(&quick)), (0, TASKS));
}
