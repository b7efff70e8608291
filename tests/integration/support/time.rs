//! Limits and durations.

use std::future::{Future, ready};
use std::mem;
use std::pin::Pin;
use std::time::Duration;

use harness::eventually;
use lock_runtime::Lease;

/// The limit for what should happen soon, on a busy machine.
pub(crate) const SOON: Duration = Duration::from_secs(5);

/// The limit for what should happen at once, on a busy machine. It shows nothing about a lease that is shorter.
pub(crate) const AT_ONCE: Duration = Duration::from_secs(3);

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap()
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
    eventually("the lease is renewed", SOON * 2, async || {
        assert!(!lease.is_lost(), "the lease is lost before its renewal");
        let left = lease.remaining();
        left > mem::replace(&mut before, left)
    })
    .await;
}
