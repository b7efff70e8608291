//! Steps that the tests of several stores share.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use harness::eventually;
use lock_runtime::{Fence, LockError, LockGuard, LockRequest, LossCause};
use redis::aio::MultiplexedConnection;
use tokio::time::{sleep, timeout};

use super::{PATIENCE, RENEWED_TTL};

pub(crate) async fn wait_until(what: &str, condition: impl AsyncFnMut() -> bool) {
    eventually(what, PATIENCE, condition).await;
}

/// Closes all client connections except the one passed in. Replicas stay connected.
///
/// `CLIENT KILL TYPE normal` spares subscribers, so it can miss a new connection, whose handshake subscribes for a
/// moment. The transaction keeps a connection from changing its type between the two commands.
pub(crate) async fn kill_clients(redis: &mut MultiplexedConnection) {
    let mut kills = redis::pipe();
    for client_type in ["normal", "pubsub"] {
        kills.cmd("CLIENT").arg(&["KILL", "TYPE", client_type]);
    }
    kills.atomic().exec_async(redis).await.unwrap();
}

/// Takes a lock and releases it.
pub(crate) async fn take_turn(request: LockRequest) {
    request.await.unwrap().release().await.unwrap();
}

/// Takes a lock with a fence, releases it, and returns the fence.
pub(crate) async fn draw_fence(request: LockRequest) -> Fence {
    let guard = request.fenced().await.unwrap();
    let fence = guard.fence().unwrap();
    guard.release().await.unwrap();
    fence
}

/// Checks that a call has failed, with `text` in its message.
#[track_caller]
pub(crate) fn assert_fails(result: Result<impl Debug, LockError>, text: &str) {
    let error = result.unwrap_err();
    assert!(error.to_string().contains(text), "{error}");
}

/// Holds a lock with [`RENEWED_TTL`] for so long that it has to be renewed.
pub(crate) async fn outlast_ttl(guard: &LockGuard) {
    guard.run(sleep(RENEWED_TTL)).await.unwrap();
}

/// Checks that a lease which can no longer be renewed lasts until its deadline, and ends within `ttl`.
pub(crate) async fn assert_expires(guard: &LockGuard, ttl: Duration) {
    let (began, left) = (Instant::now(), guard.remaining());
    let _ = timeout(ttl, guard.lost()).await;
    assert!(guard.is_lost(), "the lease has outlasted its ttl");
    assert!(began.elapsed() >= left, "lost after {:?} of {left:?}", began.elapsed());
    assert_eq!(guard.lost().await, LossCause::Expired);
}

/// Waits for a lock whose holder cannot renew it, and checks that the holder has stopped by the time of the grant.
pub(crate) async fn succeed_holder(holder: &LockGuard, request: LockRequest) -> LockGuard {
    let next = request.wait(PATIENCE * 2).await.unwrap();
    assert!(holder.is_lost(), "two holders, one of them for {:?} more", holder.remaining());
    assert_eq!(holder.lost().await, LossCause::Expired);
    next
}
