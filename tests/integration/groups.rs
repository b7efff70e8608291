//! `permits` and `shared` on Redis.

mod costs;
mod keys;
mod queue;
mod topologies;

use std::time::Duration;

use lock_runtime::{LockGuard, LockManager, LockRequest};
use tokio::task::JoinHandle;

use crate::support::SOON;

/// The members of the lock `k`.
const MEMBERS: &str = "lock-runtime:members:{25578}:k";
/// A ttl that needs no renewal during a test.
const LONG: Duration = Duration::from_secs(300);
/// A ttl that is renewed during a test.
const SHORT: Duration = Duration::from_secs(2);

fn reader(locks: &LockManager) -> LockRequest {
    locks.lock("k").ttl(LONG).shared()
}

/// Lets a request wait for `k`, and returns once it is in the queue.
async fn enqueue(locks: &LockManager, request: LockRequest) -> JoinHandle<LockGuard> {
    let waiters = async || locks.inspect("k").await.unwrap().unwrap().waiters.len();
    let before = waiters().await;
    let waiter = tokio::spawn(async { request.wait(SOON * 12).await.unwrap() });
    harness::eventually("the request waits", SOON, async || waiters().await > before).await;
    waiter
}

async fn members(locks: &LockManager) -> usize {
    locks.inspect("k").await.unwrap().map_or(0, |lock| lock.members.unwrap().len())
}

/// Waits until a lease is renewed.
async fn renewed(guard: &LockGuard) {
    let mut before = guard.remaining();
    harness::eventually("the lease is renewed", SOON * 2, async || {
        let left = guard.remaining();
        left > std::mem::replace(&mut before, left)
    })
    .await;
}
