//! Limits and durations.

use std::future::{Future, ready};
use std::mem;
use std::pin::Pin;
use std::time::Duration;

use lock_runtime::Lease;
use tokio::time::sleep;

/// The limit for what should happen within a few requests, on a busy machine.
pub(crate) const SHORTLY: Duration = Duration::from_secs(5);

/// The limit for what should happen at once, on a busy machine. It shows nothing about a lease that is shorter.
pub(crate) const AT_ONCE: Duration = Duration::from_secs(3);

/// A ttl, a wait or a timeout that is not the subject of the test, or a limit that only guards against a hang. A lock with
/// this ttl is renewed every two seconds; one with [`LONG_TTL`](harness::LONG_TTL) is not.
pub(crate) const LONG: Duration = Duration::from_secs(60);

/// The ttl of a lock whose renewal a test awaits. A routine renewal comes about every second, the backstop is due after
/// 2.4 to 2.6 seconds, and the lease ends after 3.8.
/// With a shorter ttl, a process that stalls for a second could lose the lock.
pub(crate) const RENEWED_TTL: Duration = Duration::from_secs(4);

/// The ttl of a lock whose expiry a test awaits. With a shorter one, a stall could make the grant itself come too late.
pub(crate) const EXPIRING_TTL: Duration = Duration::from_millis(1_500);

/// The default of `Builder::timeout`. On a busy machine, a shorter one also fails requests that should succeed.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap()
}

/// Awaits the end of a lease, or of a call that holds one, and panics after `limit`.
///
/// Tokio's `timeout` polls its future once more when the time is up, and a lease then notices by itself that it is over.
/// So `timeout` would pass although the holder was never woken.
pub(crate) async fn woken_within<F: Future>(limit: Duration, end: F) -> F::Output {
    tokio::select! {
        biased;
        () = sleep(limit) => panic!("the holder was not woken within {limit:?}"),
        end = end => end,
    }
}

/// Polls a future once, as `select!` does when another branch is ready.
pub(crate) async fn poll_once<F: Future>(future: Pin<&mut F>) {
    tokio::select! {
        biased;
        _ = future => panic!("the request is done at once"),
        () = ready(()) => {}
    }
}

/// Waits until the holder has the reply to its next renewal, which is when the remaining time grows.
pub(crate) async fn next_renewal(lease: &Lease) {
    let mut before = lease.remaining();
    loop {
        sleep(ms(20)).await;
        assert!(!lease.is_lost(), "the lease is lost before its renewal");
        let left = lease.remaining();
        if left > mem::replace(&mut before, left) {
            return;
        }
    }
}
