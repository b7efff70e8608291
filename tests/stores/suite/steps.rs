//! Steps that the tests of several keys, `once` and groups share.

use harness::eventually;
use lock_runtime::{LockError, LockGuard, LockManager, LockRequest};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::{SOON, Store};

type Waiter = JoinHandle<Result<LockGuard, LockError>>;

/// Connects two managers that may use records and groups.
pub(crate) async fn pair(store: &dyn Store) -> (LockManager, LockManager) {
    (store.connect_extended().await, store.connect_extended().await)
}

/// Counts the holders and the waiters of a lock.
pub(crate) async fn census(locks: &LockManager, key: &str) -> (usize, usize) {
    let lock = locks.inspect(key).await.unwrap();
    lock.map_or((0, 0), |lock| (lock.members.unwrap().len().max(1), lock.waiters.len()))
}

pub(crate) async fn await_census(locks: &LockManager, key: &str, expected: (usize, usize)) {
    let what = format!("{key} has {expected:?} holders and waiters");
    eventually(&what, SOON * 2, async || census(locks, key).await == expected).await;
}

/// Starts a request for a busy lock, and waits until it is the last in the queue.
pub(crate) async fn enqueue(
    locks: &LockManager,
    key: &str,
    shape: impl FnOnce(LockRequest) -> LockRequest,
) -> Waiter {
    let (holders, waiters) = census(locks, key).await;
    let waiter = tokio::spawn(shape(locks.lock(key)).wait_forever().into_future());
    await_census(locks, key, (holders, waiters + 1)).await;
    waiter
}

/// Awaits a grant, for less time than a default lease or the polls of etcd and ZooKeeper take.
pub(crate) async fn granted(waiter: Waiter) -> LockGuard {
    timeout(SOON, waiter).await.expect("the waiter is not admitted").unwrap().unwrap()
}

pub(crate) async fn assert_busy(request: LockRequest) {
    let error = request.await.unwrap_err();
    assert!(error.is_busy(), "{error}");
}

/// Releases a lock that is lost. A look-up first renews an expired login: a repeated release has an unknown outcome.
pub(crate) async fn assert_lost(locks: &LockManager, guard: LockGuard) {
    locks.holder(guard.key()).await.unwrap();
    let error = guard.release().await.unwrap_err();
    assert!(error.is_lost(), "{error}");
}
