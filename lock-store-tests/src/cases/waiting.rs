//! Waiting for a busy lock.

use std::convert::identity;
use std::sync::{Arc, Mutex};

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::fixture::Fixture;
use crate::steps::{SOON, enqueue, granted, ms, token};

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

/// No task has more than a few turns before the others have theirs.
pub async fn serves_waiters_alike(store: &dyn Fixture) {
    const TASKS: usize = 6;
    let turns = Arc::new(Mutex::new(vec![0; TASKS]));
    let mut managers = Vec::new();
    for _ in 0..TASKS {
        managers.push(store.connect().await);
    }
    let mut tasks = JoinSet::new();
    for (task, locks) in managers.into_iter().enumerate() {
        let turns = Arc::clone(&turns);
        tasks.spawn(async move {
            while turns.lock().unwrap().iter().min() < Some(&10) {
                let guard = locks.lock("turns").wait(SOON * 3).await.unwrap();
                turns.lock().unwrap()[task] += 1;
                guard.run(sleep(ms(1))).await.unwrap();
                guard.release().await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    let turns = turns.lock().unwrap();
    assert!(turns.iter().max() <= Some(&20), "{turns:?}");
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
