//! Connecting and taking the lock, within one `--wait`.
//!
//! The library fails a waiting call after a few seconds of an outage. A job that was told to wait
//! should also outlast a restart of the store, so this module tries again until the wait is used
//! up.

use std::time::{Duration, Instant};

use contract::internal::StoreErrorExt as _;
use lock_runtime::store::StoreError;
use lock_runtime::{LockError, LockManager, LockRequest};
use tokio::time::sleep;

use super::args::Run;
use crate::log::report_error;

/// The time between attempts while the store is down. A refused connection fails at once, so
/// without it the loop would spin.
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
            let mut error = match attempt().await {
                Err(error) if is_outage(&error) && !self.limit.is_zero() => error,
                result => return result,
            };
            if self.left().is_zero() {
                replace_limit(&mut error, Some("gave up at the end of `--wait`"));
                return Err(error);
            }
            replace_limit(&mut error, None);
            report_error(&error);
            sleep(RETRY_INTERVAL.min(self.left())).await;
        }
    }
}

/// Replaces the limit that the library names after a timeout. That is the limit of one attempt, which follows from the
/// time that is left. The user has never set it, and it would make each repetition of the error look new.
fn replace_limit(error: &mut LockError, limit: Option<&str>) {
    if let LockError::Unavailable { source, .. } = error
        && source.is_timeout()
    {
        *source = source.clone().with_time_limit(limit.map(str::to_owned));
    }
}

/// Returns whether the same request may succeed later. A refusal, such as a wrong password or a
/// rejected certificate, will not go away, and `--wait forever` would never end.
fn is_outage(error: &LockError) -> bool {
    matches!(error, LockError::Unavailable { source, .. } if !matches!(source, StoreError::Refused(_)))
}

/// Returns the request that the options describe, without its wait.
pub(super) fn request(locks: &LockManager, options: &Run) -> LockRequest {
    let mut request = match &options.keys[..] {
        [key] => locks.lock(key),
        keys => locks.lock_all(keys),
    };
    request = match options.permits {
        _ if options.shared => request.shared(),
        // The tool cannot know whether the command reads `LOCK_FENCE`, so it always asks for a
        // fence.
        1 => request.fenced(),
        permits => request.permits(permits),
    };
    if let Some(period) = options.once {
        request = request.once(period);
    }
    if let Some(limit) = options.max_hold() {
        // SIGTERM is sent one grace before the lease ends. Adding the grace makes that happen at
        // the limit, and keeps the lock while the command cleans up.
        request = request.max_hold(limit.saturating_add(options.grace()));
    }
    if let Some(least) = options.min_hold {
        request = request.min_hold(least);
    }
    request.ttl(options.ttl())
}
