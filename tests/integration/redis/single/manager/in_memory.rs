//! Edge cases of the store in memory. `tests/every-store` checks the promises that it shares with the servers.

use std::pin::pin;
use std::sync::mpsc;
use std::task::{Context, Waker};
use std::thread;

use lock_runtime::LockManager;
use tokio::runtime;
use tokio::time::{Instant, timeout};

use crate::support::{SHORTLY, ms, poll_once};

/// As in a destructor that runs while the runtime shuts down.
#[test]
fn does_not_hang_after_the_end_of_a_runtime_with_a_paused_clock() {
    let mut runtime = runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().unwrap();
    let locks = runtime.block_on(async { LockManager::in_memory() });
    let handle = runtime.handle().clone();
    drop(runtime);
    let (sender, ended) = mpsc::channel();
    thread::spawn(move || {
        let _runtime = handle.enter();
        let _ = pin!(locks.lock("k").into_future()).poll(&mut Context::from_waker(Waker::noop()));
        sender.send(()).unwrap();
    });
    ended.recv_timeout(SHORTLY).unwrap();
}

#[tokio::test(start_paused = true)]
async fn skips_a_dropped_waiter() {
    let locks = LockManager::in_memory();
    for _ in 0..20 {
        let guard = locks.lock("k").await.unwrap();
        let dropped = tokio::spawn(locks.lock("k").wait_forever().into_future());
        let waiter = tokio::spawn(locks.lock("k").wait_forever().into_future());
        tokio::task::yield_now().await;
        guard.release().await.unwrap(); // wakes the first waiter, which is dropped before it runs
        dropped.abort();
        let outcome = timeout(SHORTLY, waiter).await.expect("the lock is free");
        drop(outcome.unwrap().unwrap());
        locks.lock("k").wait(SHORTLY).await.unwrap().release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn ends_a_lease_without_renewal() {
    let locks = LockManager::in_memory();
    let began = Instant::now();
    let first = locks.lock("k").ttl(ms(300)).renew(false).await.unwrap();
    let second = locks.lock("k").wait(SHORTLY).await.unwrap();
    assert!(began.elapsed() >= ms(300), "{:?}", began.elapsed());
    assert!(first.is_lost());
    let error = first.release().await.unwrap_err();
    assert!(error.is_lost(), "{error}");
    assert!(locks.lock("k").await.unwrap_err().is_busy(), "the second holder's lock was released");
    second.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn frees_the_lock_of_a_dropped_or_panicking_holder() {
    let locks = LockManager::in_memory();
    drop(locks.lock("k").await.unwrap());
    let guard = locks.lock("k").wait(SHORTLY).await.unwrap();
    let holder = tokio::spawn(async move { guard.run(async { panic!("on purpose") }).await });
    assert!(holder.await.unwrap_err().is_panic());
    locks.lock("k").wait(SHORTLY).await.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn serves_a_waiter_behind_another_that_is_not_polled() {
    let locks = LockManager::in_memory();
    let _held = locks.lock("k").ttl(ms(1_000)).renew(false).await.unwrap();
    let mut first = pin!(locks.lock("k").ttl(ms(1_000)).wait_forever().into_future());
    poll_once(first.as_mut()).await;
    let second = timeout(ms(5_000), locks.lock("k").wait_forever().into_future()).await;
    second.expect("both leases are over").unwrap().release().await.unwrap();
}
