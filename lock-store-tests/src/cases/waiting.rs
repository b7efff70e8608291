//! Waiting for a busy lock.

use std::cell::RefCell;
use std::convert::identity;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::fixture::Fixture;
use crate::steps::{await_census, enqueue, granted, ms, token};

/// Requests a held lock without a wait, with a limit, and without a limit.
pub async fn waits_as_long_as_requested(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let guard = locks.lock("wait").await.unwrap();
    assert!(others.lock("wait").await.unwrap_err().is_busy());
    let began = Instant::now();
    let error = others.lock("wait").wait(ms(300)).await.unwrap_err();
    assert!(error.is_busy() && began.elapsed() >= ms(300), "{error}");
    let waiting = tokio::spawn(others.lock("wait").wait_forever().into_future());
    sleep(ms(300)).await;
    assert!(!waiting.is_finished());
    guard.release().await.unwrap();
    granted(waiting).await.release().await.unwrap();
}

/// A task that asks again right after its release does not overtake the others.
pub async fn serves_waiters_alike(store: &dyn Fixture) {
    const TASKS: usize = 6;
    const ROUNDS: usize = 4;
    let turns = RefCell::new(Vec::new());
    let managers = join_all((0..TASKS).map(|_| store.connect())).await;
    let task = async |task: usize| {
        let locks = &managers[task];
        for _ in 0..ROUNDS {
            let guard = locks.lock("turns").wait_forever().await.unwrap();
            turns.borrow_mut().push(task);
            // Otherwise, a task would miss turns while a busy machine delays its request.
            let waiters = (TASKS * ROUNDS - turns.borrow().len()).min(TASKS - 1);
            await_census(locks, "turns", (1, waiters)).await;
            guard.release().await.unwrap();
        }
    };
    join_all((0..TASKS).map(task)).await;
    let turns = turns.into_inner();
    assert_eq!(turns, turns[..TASKS].repeat(ROUNDS));
}

/// Waiters that arrive apart are served in this order, which is also the one that `inspect` shows.
pub async fn serves_waiters_in_order(store: &dyn Fixture) {
    let (locks, mut waiters) = (store.connect().await, Vec::new());
    let mut guard = locks.lock("order").await.unwrap();
    for _ in 0..5 {
        waiters.push(enqueue(&store.connect().await, "order", identity).await);
    }
    let shown = locks.inspect("order").await.unwrap().expect("it is held").waiters;
    assert_eq!(shown.len(), waiters.len());
    // A waiter that is served out of turn keeps the lock, so that the one before it gets no grant.
    for (waiter, shown) in waiters.into_iter().zip(shown) {
        guard.release().await.unwrap();
        guard = granted(waiter).await;
        assert_eq!(token(&guard), *shown);
    }
    guard.release().await.unwrap();
}
