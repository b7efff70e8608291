//! The constants and steps that the tests share.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use lock_runtime::{Builder, LockError, LockGuard, LockManager, LockRequest};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::fixture::Fixture;

/// The limit for what should happen soon, on a busy machine.
pub const SOON: Duration = Duration::from_secs(10);
/// The timeout of a request. With the default of one second, a busy machine would fail calls.
pub const TIMEOUT: Duration = Duration::from_secs(3);
/// The ttl of a lease that has to be renewed during a test. A renewal may be late by 28 % of it, which is 1.7 seconds.
pub const SHORT: Duration = Duration::from_secs(6);
/// How long a lease or a `min_hold` lasts that a test sees first in force, and then ended.
pub const BRIEF: Duration = Duration::from_secs(3);
/// Longer than any test.
pub const DAY: Duration = Duration::from_secs(24 * 60 * 60);

type Waiter = JoinHandle<Result<LockGuard, LockError>>;

#[must_use]
pub const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns the settings of the managers in a test.
pub fn builder() -> Builder {
    LockManager::builder().timeout(TIMEOUT)
}

/// Returns the token of a holder, as lookups show it.
#[must_use]
pub fn token(guard: &LockGuard) -> String {
    guard.lease().token().expect("the lease has begun").to_string()
}

/// Polls `condition` until it is true, and panics after `limit`. The polls slow down, to spare a busy machine.
pub(crate) async fn eventually(
    what: &str,
    limit: Duration,
    mut condition: impl AsyncFnMut() -> bool,
) {
    let wait = async {
        let mut delay = ms(2);
        while !condition().await {
            sleep(delay).await;
            delay = ms(32).min(delay * 2);
        }
    };
    assert!(timeout(limit, wait).await.is_ok(), "not within {limit:?}: {what}");
}

/// Connects two managers that may use records and groups.
pub async fn pair(store: &dyn Fixture) -> (LockManager, LockManager) {
    (store.connect_extended().await, store.connect_extended().await)
}

/// Counts the holders and the waiters of a lock.
pub async fn census(locks: &LockManager, key: &str) -> (usize, usize) {
    let lock = locks.inspect(key).await.unwrap();
    lock.map_or((0, 0), |lock| (lock.members.map_or(1, |all| all.len().max(1)), lock.waiters.len()))
}

/// Waits until a lock has this many holders and waiters.
pub async fn await_census(locks: &LockManager, key: &str, expected: (usize, usize)) {
    let what = format!("{key} has {expected:?} holders and waiters");
    eventually(&what, SOON * 2, async || census(locks, key).await == expected).await;
}

/// Starts a request for a busy lock, and waits until it is the last in the queue.
pub async fn enqueue(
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
pub async fn granted(waiter: Waiter) -> LockGuard {
    timeout(SOON, waiter).await.expect("the waiter is not admitted").unwrap().unwrap()
}

pub async fn assert_busy(request: LockRequest) {
    let error = request.await.unwrap_err();
    assert!(error.is_busy(), "{error}");
}

/// Releases a lock that is lost. A lookup first renews an expired login: a repeated release has an unknown outcome.
pub async fn assert_lost(locks: &LockManager, guard: LockGuard) {
    locks.holder(guard.key()).await.unwrap();
    let error = guard.release().await.unwrap_err();
    assert!(error.is_lost(), "{error}");
}

/// What became of a future in [`park_after`].
#[derive(Debug)]
pub enum Polled<F: Future> {
    Parked(F),
    Ended(F::Output),
}

/// Polls a future whenever it is woken, but at most `polls` times, which is one or more.
pub async fn park_after<F: Future + Unpin>(mut future: F, mut polls: usize) -> Polled<F> {
    let poll = poll_fn(|cx| {
        polls -= 1;
        match future.poll_unpin(cx) {
            Poll::Pending if polls == 0 => Poll::Ready(None),
            polled => polled.map(Some),
        }
    });
    poll.await.map_or(Polled::Parked(future), Polled::Ended)
}
