//! The features of `#[redis_lock]`.

use futures_util::FutureExt as _;
use lock_runtime::{LockError, LockManager, key, redis_lock};
use tokio::time::sleep;

use crate::load::{BUSY, Row, SECOND, burst, duplicates, queue};

pub(crate) const ROWS: &[Row] = &[
    ("calls for free keys", 1_000, |it, n| burst(it.locks, n, plain).boxed()),
    ("calls with a fence", 1_000, |it, n| burst(it.locks, n, fenced).boxed()),
    ("calls with `min_hold` and `max_hold`", 1_000, |it, n| burst(it.locks, n, bounded).boxed()),
    ("calls that are renewed", 1_000, |it, n| burst(it.locks, n, renewed).boxed()),
    ("calls with `once`", 1_000, |it, n| burst(it.locks, n, once).boxed()),
    ("calls with `replay` and `\"finish\"`", 1_000, |it, n| {
        burst(it.locks, n, |locks, id| replayed(locks, id, 100)).boxed()
    }),
    ("duplicates that are replayed", 1_000, |it, n| {
        duplicates(it.locks, n, |locks, id| replayed(locks, id, 100)).boxed()
    }),
    ("bytes in each of 100 results", 20_000, |it, n| {
        burst(it.locks, 100, move |locks, id| replayed(locks, id, n)).boxed()
    }),
    ("keys in each of 100 calls", 25, |it, n| {
        burst(it.locks, 100, move |locks, id| several(locks, id, n)).boxed()
    }),
    ("waiters for one key", 1_000, |it, n| queue(it.locks, n, |locks| plain(locks, 0)).boxed()),
    ("waiters with `hot`", 1_000, |it, n| queue(it.locks, n, hot).boxed()),
    ("waiters with 8 `permits`", 1_000, |it, n| queue(it.locks, n, limited).boxed()),
    ("waiters with `shared`", 1_000, |it, n| queue(it.locks, n, shared).boxed()),
];

#[redis_lock(key = "invoice:<id>", ttl = "30s", wait = "forever", manager = locks)]
async fn plain(locks: LockManager, id: u32) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = "invoice:<id>", ttl = "30s", lease = lease, manager = locks)]
async fn fenced(locks: LockManager, id: u32) -> Result<i64, LockError> {
    Ok(lease.fence().into())
}

#[redis_lock(key = "invoice:<id>", ttl = "30s", min_hold = "10s", max_hold = "1m", manager = locks)]
async fn bounded(locks: LockManager, id: u32) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = "invoice:<id>", ttl = "4s", manager = locks)]
async fn renewed(locks: LockManager, id: u32) -> Result<(), LockError> {
    sleep(SECOND * 4).await;
    Ok(())
}

#[redis_lock(key = "mail:<id>", ttl = "30s", once = "1m", done = Ok(()), on_cancel = "stop", manager = locks)]
async fn once(locks: LockManager, id: u32) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = "receipt:<id>", ttl = "30s", once = "1m", replay, on_cancel = "finish", manager = locks)]
async fn replayed(locks: LockManager, id: u32, bytes: u32) -> Result<String, LockError> {
    Ok("x".repeat(bytes as usize))
}

#[redis_lock(keys = (0..count).map(|item| key!("cart:<id>:<item>")), ttl = "30s", manager = locks)]
async fn several(locks: LockManager, id: u32, count: u32) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = BUSY, ttl = "30s", wait = "forever", hot, manager = locks)]
async fn hot(locks: LockManager) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = BUSY, ttl = "30s", wait = "forever", permits = 8, manager = locks)]
async fn limited(locks: LockManager) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = BUSY, ttl = "30s", wait = "forever", shared, manager = locks)]
async fn shared(locks: LockManager) -> Result<(), LockError> {
    Ok(())
}
