//! Two jobs with attributes and a loop of their own, as the guide of version 0.1.1 showed them. Applications have
//! copied this code, and run it beside `LockManager::job`.

use chrono::{DateTime, Utc};
use lock_runtime::{LockManager, redis_lock};
use tokio::select;
use tokio::time::sleep;

use super::{send_report, sync_stock};

/// Runs every minute. Returns `false` if another instance has done the run of this time.
#[redis_lock(key = "sync:<due>", ttl = "30s", wait = "forever", once = "1d", done = Ok(false), on_cancel = "stop")]
#[redis_lock(key = "sync", ttl = "30s", wait = "forever", max_hold = "10m")]
pub(super) async fn sync(due: i64) -> anyhow::Result<bool> {
    sync_stock(due).await?;
    Ok(true)
}

/// Runs every night.
#[redis_lock(key = "nightly:report:<due>", ttl = "30s", wait = "forever", once = "2d", done = Ok(false), on_cancel = "stop")]
#[redis_lock(key = "nightly:report", ttl = "30s", wait = "forever", max_hold = "6h")]
pub(super) async fn report(due: i64) -> anyhow::Result<bool> {
    send_report(due).await?;
    Ok(true)
}

/// Calls `job` at each of the `times`, with that time as a Unix timestamp, until a shutdown begins.
pub(super) async fn run_at<F: Future<Output = anyhow::Result<bool>>>(
    times: impl Iterator<Item = DateTime<Utc>>,
    locks: LockManager,
    job: impl Fn(i64) -> F,
) {
    for due in times {
        // Skips the times that have passed during a long run. Otherwise, their runs would follow in a burst.
        let Ok(delay) = (due - Utc::now()).to_std() else { continue };
        select! {
            () = locks.stopping() => return,
            () = sleep(delay) => {}
        }
        if let Err(error) = job(due.timestamp()).await {
            tracing::warn!(%due, %error, "the job has failed on this instance");
        }
    }
}
