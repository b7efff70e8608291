//! The features of the guard API, with the same loads as those of the attribute.

use std::future::ready;

use futures_util::{FutureExt as _, TryStreamExt as _, stream};
use lock_runtime::{LockError, LockManager, LockRequest, key};
use tokio::time::sleep;

use crate::load::{BUSY, Row, SECOND, burst, duplicates, queue};

pub(crate) const ROWS: &[Row] = &[
    ("calls for free keys", 1_000, |it, n| {
        burst(it.locks, n, |locks, id| take_turn(invoice(&locks, id).wait_forever())).boxed()
    }),
    ("calls with a fence", 1_000, |it, n| {
        burst(it.locks, n, |locks, id| take_turn(invoice(&locks, id).fenced())).boxed()
    }),
    ("calls with `min_hold` and `max_hold`", 1_000, |it, n| burst(it.locks, n, bounded).boxed()),
    ("calls that are renewed", 1_000, |it, n| burst(it.locks, n, renewed).boxed()),
    ("calls with `once`", 1_000, |it, n| burst(it.locks, n, once).boxed()),
    ("calls with `replay`", 1_000, |it, n| {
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
    ("items in each of 100 streams", 1_000, |it, n| {
        burst(it.locks, 100, move |locks, id| streamed(locks, id, n)).boxed()
    }),
    ("waiters for one key", 1_000, |it, n| {
        queue(it.locks, n, |locks| take_turn(waiter(&locks))).boxed()
    }),
    ("waiters with `hot`", 1_000, |it, n| {
        queue(it.locks, n, |locks| take_turn(waiter(&locks).hot())).boxed()
    }),
    ("waiters with 8 `permits`", 1_000, |it, n| {
        queue(it.locks, n, |locks| take_turn(waiter(&locks).permits(8))).boxed()
    }),
    ("waiters with `shared`", 1_000, |it, n| {
        queue(it.locks, n, |locks| take_turn(waiter(&locks).shared())).boxed()
    }),
];

fn invoice(locks: &LockManager, id: u32) -> LockRequest {
    locks.lock(key!("invoice:<id>"))
}

pub(crate) fn waiter(locks: &LockManager) -> LockRequest {
    locks.lock(BUSY).wait_forever()
}

pub(crate) async fn take_turn(request: LockRequest) -> Result<(), LockError> {
    request.await?.release().await
}

async fn bounded(locks: LockManager, id: u32) -> Result<(), LockError> {
    take_turn(invoice(&locks, id).min_hold(SECOND * 10).max_hold(SECOND * 60)).await
}

async fn renewed(locks: LockManager, id: u32) -> Result<(), LockError> {
    let guard = invoice(&locks, id).ttl(SECOND * 4).await?;
    guard.run(sleep(SECOND * 4)).await?;
    guard.release().await
}

pub(crate) async fn once(locks: LockManager, id: u32) -> Result<(), LockError> {
    let guard = locks.lock(key!("mail:<id>")).once(SECOND * 60).await?;
    guard.mark_done();
    guard.release().await
}

pub(crate) async fn replayed(locks: LockManager, id: u32, bytes: u32) -> Result<String, LockError> {
    let guard = match locks.lock(key!("receipt:<id>")).once(SECOND * 60).replay().await {
        Ok(guard) => guard,
        Err(error) => return error.replayed().ok_or(error),
    };
    let receipt = "x".repeat(bytes as usize);
    guard.mark_done_checked(&receipt);
    guard.release().await?;
    Ok(receipt)
}

async fn several(locks: LockManager, id: u32, count: u32) -> Result<(), LockError> {
    take_turn(locks.lock_all((0..count).map(|item| key!("cart:<id>:<item>")))).await
}

async fn streamed(locks: LockManager, id: u32, count: u32) -> Result<(), LockError> {
    let items = invoice(&locks, id).await?.stream(stream::iter((0..count).map(Ok)));
    items.try_for_each(|_| ready(Ok(()))).await
}
