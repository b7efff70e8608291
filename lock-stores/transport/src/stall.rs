//! Whether our own runtime was too busy to read a reply. That time must not count against the server.

use std::time::{Duration, Instant};

use contract::internal::now;
use tokio::runtime::Handle;

/// Above how many tasks in its global queue a runtime counts as behind. Timers still fire on time then, so their
/// lateness does not show it, but the task that reads replies may wait behind all of these.
const BACKLOG: usize = 64;

/// The end of a sleep.
#[derive(Debug, Clone, Copy)]
pub struct Wakeup {
    pub(super) due: Instant,
    pub(super) at: Instant,
    pub(super) has_backlog: bool,
}

impl Wakeup {
    /// Describes a sleep that was `due` then, and has just ended.
    pub(super) fn now(due: Instant) -> Self {
        let has_backlog = Handle::current().metrics().global_queue_depth() > BACKLOG;
        Self { due, at: now(), has_backlog }
    }

    /// Returns how much time the runtime has lost, if the sleep `began` then.
    ///
    /// With a backlog of tasks, that is the whole sleep. Otherwise, it is the time by which the sleep has ended late.
    /// Every sleep ends a little late, so a loss within the `tolerance` counts as none.
    pub(super) fn lost_time(self, began: Instant, tolerance: Duration) -> Duration {
        let lost = self.at - if self.has_backlog { began } else { self.due };
        if lost > tolerance { lost } else { Duration::ZERO }
    }
}
