//! A hot key with one waiter that gets no notifications.

use harness::eventually;
use lock_runtime::LockManager;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{EXPIRING_TTL, LONG, SHORTLY, ms};

/// With this many waiters ahead, the store asks for a poll every 2.5 seconds.
const RIVALS: usize = 40;

/// Checks that a waiter of `polling` does not starve. Its ttl is short, and the queue moves so fast that its first
/// hand-over ends before its next poll.
pub(crate) async fn assert_polling_waiter_is_served(notified: &LockManager, polling: &LockManager) {
    let queued = async || notified.waiters("k").await.unwrap().unwrap().len();
    let guard = notified.lock("k").await.unwrap();
    let mut rivals = JoinSet::<()>::new();
    for _ in 0..RIVALS {
        let locks = notified.clone();
        rivals.spawn(async move {
            loop {
                let turn = locks.lock("k").wait(LONG).await.unwrap();
                sleep(ms(2)).await;
                turn.release().await.unwrap();
            }
        });
    }
    eventually("the rivals wait", SHORTLY, async || queued().await == RIVALS).await;
    let waiter = tokio::spawn(polling.lock("k").ttl(EXPIRING_TTL).wait(LONG).into_future());
    eventually("the waiter is last", SHORTLY, async || queued().await == RIVALS + 1).await;
    sleep(ms(500)).await; // lets its manager find out that no notifications arrive, which causes a poll

    guard.release().await.unwrap();
    let turn = timeout(SHORTLY * 4, waiter).await.expect("the waiter starves").unwrap().unwrap();
    turn.release().await.unwrap();
    assert!(rivals.try_join_next().is_none(), "a rival has failed");
}
