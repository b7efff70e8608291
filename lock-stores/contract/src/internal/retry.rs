//! The delay before a failed request is repeated. Whether it is repeated is decided in [`patience`](super::patience).

use std::time::Duration;

use crate::internal::backoff::Backoff;

/// It does not grow, because outages that are tolerated last only seconds, and a call should go on soon after a
/// failover has ended.
pub(super) const BACKOFF: Backoff = Backoff::constant(Duration::from_millis(100));

/// Waits before a request is repeated.
pub async fn delay() {
    tokio::time::sleep(BACKOFF.jittered(0)).await;
}
