//! Renewals, and their end.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use harness::{Mode, Proxy, eventually};
use lock_runtime::{LockError, LockManager, redis_lock};
use redis::AsyncTypedCommands as _;
use tokio::runtime::Handle;
use tokio::sync::Barrier;
use tokio::time::sleep;
use tracing::Level;

use crate::support::{
    Capture, LONG, RENEWED_TTL, SHORTLY, TIMEOUT, count_keys, drop_at, is_renewal, locked, ms,
    next_renewal, setup, setup_with_proxy, words,
};

#[tokio::test]
async fn retries_a_failed_renewal() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;
    let guard = locks.lock("k").ttl(ms(6_000)).await.unwrap();
    let token = redis.get("k").await.unwrap().unwrap();
    proxy.refuse();
    proxy.cut();
    let has_failed = async || capture.with_key("k").iter().any(|event| event.level == Level::WARN);
    eventually("the first renewal fails", LONG, has_failed).await;
    proxy.accept();

    next_renewal(&guard.lease()).await;
    assert_eq!(redis.get("k").await.unwrap(), Some(token));
    guard.release().await.unwrap();
    assert!(!redis.exists("k").await.unwrap());
}

#[tokio::test]
async fn ends_all_tasks_with_the_call() {
    #[redis_lock(key = "ended-call:<end>", ttl = RENEWED_TTL, manager = manager, lease = lease)]
    async fn work(
        manager: LockManager,
        end: &'static str,
        gate: Arc<Barrier>,
    ) -> anyhow::Result<()> {
        next_renewal(&lease).await;
        gate.wait().await;
        match end {
            "error" => anyhow::bail!("an error"),
            "panic" => panic!("boom"),
            "return" => Ok(()),
            _ => pending().await,
        }
    }

    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let tasks = || Handle::current().metrics().num_alive_tasks();

    let start = tasks();
    let gate = Arc::new(Barrier::new(6));
    let call = |end| work(locks.clone(), end, Arc::clone(&gate));
    let [returned, failed, panicked, aborted] =
        ["return", "error", "panic", "abort"].map(|end| tokio::spawn(call(end)));
    drop_at(call("drop"), gate.wait()).await;
    returned.await.unwrap().unwrap();
    assert_eq!(failed.await.unwrap().unwrap_err().to_string(), "an error");
    assert!(panicked.await.unwrap_err().is_panic());
    aborted.abort();
    assert!(aborted.await.unwrap_err().is_cancelled());

    // One command may release several of them.
    for end in ["return", "error", "panic", "abort", "drop"] {
        let key = format!("ended-call:{end}");
        log.wait_for(|entry| entry.is("DEL") && entry.has(&key), SHORTLY).await;
    }
    assert_eq!(count_keys(&mut redis).await, 0);
    eventually("the tasks have ended", SHORTLY, async || tasks() == start).await;
    log.settle().await;
    let renewals = || log.count(|entry| is_renewal(entry, "4000"));
    let before = renewals();
    assert!(before > 0);
    sleep(RENEWED_TTL * 3 / 4).await; // long enough for a renewal
    log.settle().await;
    assert_eq!(renewals(), before);
}

#[tokio::test]
async fn sends_no_renewal_after_the_release() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (server, locks, _) = setup().await;
    let log = server.log();
    // A stall can keep all leases of one wave from being renewed.
    for wave in 0..2 {
        // Up to 200 of the 450 leases get a routine renewal first. The others reach their backstop after 2,368 to 2,631 ms,
        // just as their bodies end.
        let call = async |id: u64| {
            let body = async { sleep(ms(2_380 + id % 250)).await };
            locked(&locks, &format!("released-key-{wave}-{id}"), RENEWED_TTL, body).await
        };
        for end in join_all((0..450).map(call)).await {
            end.unwrap();
        }
    }
    locks.shutdown_within(SHORTLY * 4).await;
    log.settle().await;

    let mut renewed = 0;
    let mut released = HashMap::new();
    for entry in log.entries() {
        for key in entry.args.iter().filter(|arg| arg.starts_with("released-key-")) {
            assert!(!released.contains_key(key), "{entry:?} after the release");
            renewed += usize::from(entry.is("pexpire"));
            if entry.is("DEL") {
                released.insert(key.clone(), entry.clone());
            }
        }
    }
    assert_eq!(released.len(), 900);
    assert!(renewed >= 50, "{renewed} of 900 were renewed");
    assert_eq!(capture.containing("lost").len(), 0);
}

/// The server knows the scripts of acquires and releases, but not yet the one of renewals.
#[tokio::test]
async fn sends_no_first_renewal_after_the_release() {
    let (server, proxy, locks, _) = setup_with_proxy(LONG).await;
    let log = server.log();
    let until_renewal = async {
        proxy.to_client(Mode::Delay(ms(30)));
        proxy.until_sent("first-renewal\r\n").await;
    };
    locked(&locks, "first-renewal", RENEWED_TTL, until_renewal).await.unwrap();
    locks.shutdown_within(SHORTLY * 4).await;
    sleep(ms(200)).await;
    log.settle().await;

    let token = &words(&log, "first-renewal")[0];
    let commands = log.commands_on(token);
    assert!(commands.iter().any(|entry| is_renewal(entry, "4000")), "{commands:#?}");
    let released = log.commands_on("first-renewal").pop().filter(|entry| entry.is("DEL"));
    assert!(released.is_some(), "there are commands after the release: {commands:#?}");
}

/// The bodies return while a renewal is in transit, for as long as the proxy holds it.
#[tokio::test]
async fn reports_no_loss_with_a_renewal_in_flight() {
    #[redis_lock(key = "f33:<id>", ttl = RENEWED_TTL, manager = manager, lease = lease)]
    async fn work(
        manager: &LockManager,
        id: u64,
        gate: &Barrier,
        proxy: &Proxy,
        ended: &AtomicU32,
    ) -> Result<(), LockError> {
        // The first renewal also loads its script.
        next_renewal(&lease).await;
        gate.wait().await;
        gate.wait().await; // until the proxy holds the requests
        proxy.until_sent(format!("f33:{id}\r\n")).await; // the renewal
        ended.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, proxy, locks, mut redis) = setup_with_proxy(LONG).await;
    let (gate, ended) = (Barrier::new(17), AtomicU32::new(0));
    // Unwrapped at once, because the gate would wait for ever for a call that has failed.
    let calls = (0..16).map(async |id| work(&locks, id, &gate, &proxy, &ended).await.unwrap());
    let network = async {
        gate.wait().await;
        proxy.to_server(Mode::Hold);
        gate.wait().await;
        let some = async || ended.load(Ordering::Relaxed) > 0;
        eventually("bodies end while they are renewed", SHORTLY, some).await;
        sleep(ms(50)).await;
        proxy.to_server(Mode::Pass);
    };
    tokio::join!(join_all(calls), network);

    locks.shutdown_within(SHORTLY * 4).await;
    assert_eq!(count_keys(&mut redis).await, 0);
    assert_eq!(capture.containing("lost").len(), 0);
}

/// Only `ttl` and `min_hold` could send a ttl below 1 ms, because there is no manual renewal.
#[tokio::test]
async fn sends_no_ttl_below_a_millisecond() {
    let (server, locks, _) = setup().await;
    let log = server.log();
    for short in [Duration::ZERO, Duration::from_nanos(1), Duration::from_micros(999)] {
        for renew in [true, false] {
            let end = locks.lock("short-ttl").ttl(short).renew(renew).await;
            assert!(matches!(end, Err(LockError::InvalidOption { .. })), "{short:?}: {end:?}");
        }
    }
    log.settle().await;
    assert!(log.commands_on("short-ttl").is_empty());

    for micros in (1..1_000).step_by(111).chain(5_000..5_010) {
        let guard =
            locks.lock("short-ttl").wait(SHORTLY).min_hold(Duration::from_micros(micros)).await;
        guard.unwrap().release().await.unwrap();
    }
    log.settle().await;
    for entry in log.commands_on("short-ttl").iter().filter(|entry| entry.is("PEXPIRE")) {
        assert!(entry.args[2].parse::<u64>().unwrap() >= 1, "{entry:?}");
    }
}
