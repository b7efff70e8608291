//! `permits` and `shared` on Redis.

mod costs;
mod keys;
mod queue;
mod topologies;

use lock_runtime::{LockGuard, LockManager, LockRequest};
use tokio::task::JoinHandle;

use crate::support::{LONG_TTL, PATIENCE, wait_until};

fn reader(locks: &LockManager) -> LockRequest {
    locks.lock("k").ttl(LONG_TTL).shared()
}

/// Lets a request wait for `k`, and returns once it is in the queue.
async fn enqueue(locks: &LockManager, request: LockRequest) -> JoinHandle<LockGuard> {
    let waiters = async || locks.inspect("k").await.unwrap().unwrap().waiters.len();
    let before = waiters().await;
    let waiter = tokio::spawn(async { request.wait(PATIENCE * 3).await.unwrap() });
    wait_until("the request waits", async || waiters().await > before).await;
    waiter
}

async fn members(locks: &LockManager) -> usize {
    locks.inspect("k").await.unwrap().map_or(0, |lock| lock.members.unwrap().len())
}
