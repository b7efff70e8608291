//! Whether our own runtime was too busy to read a reply. That time must not count against the server.

use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use crate::clock::now;

/// Above how many tasks in its global queue a runtime counts as behind. Timers still fire on time then, so their
/// lateness does not show it, but the task that reads replies may wait behind all of these.
const BACKLOG: usize = 64;

/// Returns how much time the runtime has lost in a sleep that `began` then, was `due` then, and has just ended.
///
/// With a backlog of tasks, that is the whole sleep. Otherwise, it is the time by which the sleep has ended late. Every
/// sleep ends a little late, so a loss within the `tolerance` counts as none.
pub(super) fn lost_time(began: Instant, due: Instant, tolerance: Duration) -> Duration {
    let has_backlog = Handle::current().metrics().global_queue_depth() > BACKLOG;
    let lost = now() - if has_backlog { began } else { due };
    if lost > tolerance { lost } else { Duration::ZERO }
}
