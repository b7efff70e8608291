//! Locked calls, and the ways in which they end.

use std::future::pending;
use std::time::{Duration, Instant};

use lock_runtime::{LockError, LockGuard, LockManager, LockRequest, LossCause, redis_lock};
use tokio::time::timeout;

use super::{AT_ONCE, woken_within};

/// Runs `body` as the body of a locked function. A test that acts inside it need not guess when the lock is held.
#[redis_lock(key = "<key>", ttl = ttl, manager = locks)]
pub(crate) async fn locked<T>(
    locks: &LockManager,
    key: &str,
    ttl: Duration,
    body: impl Future<Output = T>,
) -> Result<T, LockError> {
    Ok(body.await)
}

/// Polls `call` until `event` happens, and then drops it.
pub(crate) async fn drop_at(call: impl IntoFuture, event: impl Future) {
    tokio::select! {
        biased;
        _ = event => {}
        _ = call => panic!("the call has ended by itself"),
    }
}

/// Returns the error of a request that may wait for ever, but must neither wait nor sit out the five seconds of an
/// outage.
pub(crate) async fn fails_at_once(request: LockRequest) -> LockError {
    timeout(AT_ONCE, request.wait_forever()).await.expect("the call fails at once").unwrap_err()
}

/// Checks that a body is stopped at the deadline of its lease. The caller has made sure that renewals fail.
pub(crate) async fn assert_stopped_at_deadline(guard: &LockGuard) {
    let (began, left) = (Instant::now(), guard.remaining());
    let end = woken_within(left + AT_ONCE, guard.run(pending::<()>())).await;
    assert!(matches!(end, Err(LockError::Lost { cause: LossCause::Expired, .. })), "{end:?}");
    assert!(began.elapsed() >= left, "stopped after {:?} of {left:?}", began.elapsed());
}
