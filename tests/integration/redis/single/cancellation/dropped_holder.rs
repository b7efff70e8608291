//! Holders that disappear: dropped futures, ended runtimes, panics, killed processes. `at_every_await` ends calls at
//! each point where they wait.

use std::future::pending;
use std::sync::Arc;
use std::time::Instant;
use std::{panic, thread};

use harness::{Mode, Proxy, eventually};
use lock_runtime::{LockError, LockManager, redis_lock};
use redis::AsyncTypedCommands as _;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, oneshot};
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::support::{
    AT_ONCE, LONG, RENEWED_TTL, SHORTLY, count_keys, drop_at, is_renewal, locked, setup,
    setup_with_proxy, spawn_holder, wait_until_absent,
};

#[tokio::test]
async fn releases_after_its_caller_is_gone() {
    let (server, proxy, locks, mut redis) = setup_with_proxy(LONG).await;
    let log = server.log();
    let cases = [
        ("gone-before-request", Proxy::to_server as fn(&Proxy, Mode)),
        ("gone-before-reply", Proxy::to_client),
    ];
    for (key, direction) in cases {
        let (report, ended) = oneshot::channel();
        let body = async {
            direction(&proxy, Mode::Hold);
            report.send(proxy.until_sent(key)).is_ok()
        };
        let release_is_sent = async { ended.await.unwrap().await };
        drop_at(locked(&locks, key, RENEWED_TTL, body), release_is_sent).await;
        direction(&proxy, Mode::Pass);
        log.wait_for(|entry| entry.is("DEL") && entry.has(key), SHORTLY).await;
    }

    assert_eq!(count_keys(&mut redis).await, 0);
    // On a busy machine, the bodies may have run long enough for a renewal.
    let renewals = || log.count(|entry| is_renewal(entry, "4000"));
    let while_held = renewals();
    for (key, _) in cases {
        locks.lock(key).await.unwrap().release().await.unwrap();
    }
    sleep(RENEWED_TTL * 3 / 4).await; // long enough for a renewal
    log.settle().await;
    assert_eq!(renewals(), while_held, "a released lock was renewed");
}

#[test]
fn drops_a_call_after_its_runtime() {
    #[redis_lock(key = "ended-runtime", ttl = "30s", manager = manager)]
    async fn hold(manager: LockManager, held: Arc<Notify>) -> Result<(), LockError> {
        held.notify_one();
        pending().await
    }

    let outside = Runtime::new().unwrap();
    let (_server, locks, mut redis) = outside.block_on(setup());
    let inside = Runtime::new().unwrap();
    let held = Arc::new(Notify::new());
    let mut call = Box::pin(hold(locks.clone(), Arc::clone(&held)));
    inside.block_on(drop_at(&mut call, held.notified()));
    drop(inside);
    assert!(outside.block_on(redis.exists("ended-runtime")).unwrap());
    thread::spawn(move || drop(call)).join().unwrap();

    outside.block_on(wait_until_absent(&mut redis, "ended-runtime", SHORTLY));
    outside.block_on(async { locks.lock("ended-runtime").await.unwrap().release().await.unwrap() });
}

#[tokio::test]
async fn frees_the_lock_of_a_killed_process_after_its_ttl() {
    let (server, locks, _) = setup().await;
    let log = server.log();
    let options = ["ttl=4000".to_owned(), "hold=60000".to_owned()];
    let a = spawn_holder(&server.url(), "killed-process", &options);
    a.line_matching("held", SHORTLY).await;
    let waiting = locks.lock("killed-process").wait(LONG).into_future();
    let kill = async {
        log.wait_for(|entry| is_renewal(entry, "4000"), LONG).await;
        a.kill();
        Instant::now()
    };
    let (guard, killed) = tokio::join!(waiting, kill);

    let waited = killed.elapsed();
    assert!(waited < RENEWED_TTL + AT_ONCE, "{waited:?} after the kill");
    guard.unwrap().release().await.unwrap();
    assert!(a.lines().iter().all(|line| line != "lost"), "{:?}", a.lines());
}

#[tokio::test]
async fn frees_the_lock_on_a_panic_between_any_two_awaits() {
    #[redis_lock(key = "f12", ttl = "30s", manager = manager)]
    async fn work(manager: LockManager, at: u32) -> Result<(), LockError> {
        for step in 0..4 {
            if step == at {
                panic::resume_unwind(Box::new(step)); // prints no message
            }
            yield_now().await;
        }
        Ok(())
    }

    let (_server, locks, mut redis) = setup().await;
    for at in 0..4 {
        let panic = tokio::spawn(work(locks.clone(), at)).await.unwrap_err().into_panic();
        assert_eq!(panic.downcast_ref::<u32>(), Some(&at));
        wait_until_absent(&mut redis, "f12", SHORTLY).await;
    }
    work(locks, 4).await.unwrap();
}

#[test]
fn releases_guards_that_end_with_their_runtime() {
    let outside = Runtime::new().unwrap();
    let (_server, locks, mut redis) = outside.block_on(setup());
    let inside = Runtime::new().unwrap();
    for id in 0..100 {
        let locks = locks.clone();
        inside.spawn(async move {
            let _guard = locks.lock(format!("f15:{id}")).await.unwrap();
            pending::<()>().await;
        });
    }
    let all = async || count_keys(&mut redis).await == 100;
    outside.block_on(eventually("all are held", SHORTLY, all));
    drop(inside);
    outside.block_on(locks.shutdown_within(SHORTLY * 4));
    assert_eq!(outside.block_on(count_keys(&mut redis)), 0);
}
