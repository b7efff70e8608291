//! Connecting and taking the lock, within one `--wait`.

use std::time::{Duration, Instant};

use lock_runtime::store::StoreError;
use lock_runtime::{LockError, LockManager, LockRequest};
use tokio::time::sleep;

use super::args::Run;
use crate::log::report_error;

/// How long to wait until a store that was down is used again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The time that `--wait` allows. An outage of the store counts as waiting.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    started: Instant,
    limit: Duration,
}

impl Wait {
    pub(super) fn start(limit: Duration) -> Self {
        Self { started: Instant::now(), limit }
    }

    pub(super) fn left(self) -> Duration {
        self.limit.saturating_sub(self.started.elapsed())
    }

    /// Repeats an attempt while the store is down.
    pub(super) async fn retry<T>(
        self,
        attempt: impl AsyncFn() -> Result<T, LockError>,
    ) -> Result<T, LockError> {
        loop {
            match attempt().await {
                Err(error) if is_outage(&error) && !self.left().is_zero() => report_error(&error),
                result => return result,
            }
            sleep(RETRY_INTERVAL.min(self.left())).await;
        }
    }
}

/// Whether the same request may succeed later.
fn is_outage(error: &LockError) -> bool {
    matches!(error, LockError::Unavailable { source, .. } if !matches!(source, StoreError::Refused(_)))
}

/// Returns the request that the options describe, without its wait.
pub(super) fn request(locks: &LockManager, options: &Run) -> LockRequest {
    let mut request = match &options.keys[..] {
        [key] => locks.lock(key.as_str()),
        keys => locks.lock_all(keys.iter().map(String::as_str)),
    };
    request = match options.permits {
        _ if options.shared => request.shared(),
        1 => request.fenced(),
        permits => request.permits(permits),
    };
    if let Some(period) = options.once {
        request = request.once(period);
    }
    if let Some(limit) = options.max_hold {
        request = request.max_hold(limit.saturating_add(options.grace())); // the command is stopped at the limit
    }
    if let Some(least) = options.min_hold {
        request = request.min_hold(least);
    }
    request.ttl(options.ttl)
}
