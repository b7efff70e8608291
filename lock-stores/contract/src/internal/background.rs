//! What background tasks share: a panic does not end them unnoticed, and their warnings do not flood the log.
//!
//! No caller awaits such a task, so none would see its error or its end. The manager would go on granting locks while
//! it follows no failover, or refreshes no session. `docs/maintainers/architecture.md` has the rules for a task.
//!
//! A task can panic without a bug in this crate, because it runs the application's code: a subscriber of log events, a
//! waker, the callback for credentials, or a custom store.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use tokio::time::sleep;

use crate::internal::backoff::Backoff;
use crate::internal::clock::now;
use crate::internal::sync::lock;
use crate::internal::text::{SHOWN, printable};

/// The shortest time between two warnings of one kind.
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// The delays before a task starts again. The first is short, because the task is missed meanwhile.
const RESTART_BACKOFF: Backoff =
    Backoff::doubling(Duration::from_millis(10), Duration::from_secs(10));
/// A task that has run for this long counts as recovered, so its next restart is quick again.
const RECOVERED_AFTER: Duration = Duration::from_secs(60);

thread_local! {
    /// Whether this is the own thread of a manager, which runs its renewals and its background releases.
    pub static IS_MANAGER_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Limits a warning, by default to one in a minute. A task that retries ten times a second would otherwise bury all
/// other events. A single warning would not do either, because it does not show that a fault is still there.
#[derive(Debug, Default)]
pub struct Throttle {
    last: Mutex<Option<Instant>>,
    is_once: bool,
}

impl Throttle {
    /// Allows a single warning. That suits a setting or a version of the server, which an operator may choose to keep.
    pub fn once() -> Self {
        Self { is_once: true, ..Self::default() }
    }

    /// Returns whether to log now.
    pub fn allows(&self) -> bool {
        let mut last = lock(&self.last);
        let is_due = last.is_none_or(|last| !self.is_once && now() >= last + WARN_INTERVAL);
        if is_due {
            *last = Some(now());
        }
        is_due
    }
}

/// Runs the future that `start` returns to its end, and starts another after each panic.
pub async fn restart_after_panic<F: Future<Output = ()>>(
    task: &'static str,
    start: impl Fn() -> F,
) {
    let mut panics = 0_u32;
    loop {
        let began = now();
        // In a block, because `start` itself may panic too.
        if catch_panic(task, async { start().await }).await.is_some() {
            return;
        }
        if now() >= began + RECOVERED_AFTER {
            panics = 0;
        }
        sleep(RESTART_BACKOFF.delay(panics)).await;
        panics = panics.saturating_add(1);
    }
}

/// Returns the output of `work`, or logs its panic and returns `None`.
pub async fn catch_panic<T>(task: &'static str, work: impl Future<Output = T>) -> Option<T> {
    AssertUnwindSafe(work).catch_unwind().await.map_err(|panic| log_panic(task, &*panic)).ok()
}

/// Logs a panic. The process's panic hook has printed it too, but only to standard error, where few alerts look.
///
/// | `task` | what has panicked | what happens next |
/// | --- | --- | --- |
/// | `watchdog` | the loop that schedules renewals and releases | It starts again at once. |
/// | `store` | `Store::start` | It starts again after a delay, which grows while it keeps panicking. |
/// | `session` | the refreshes of one session, or the reconnects of one in ZooKeeper | The same. |
/// | `probe` | `Store::probe` | The next probe follows as usual. |
/// | `renewal` | one batch of renewals | The leases are renewed again, as after a lost reply. |
/// | `release` | one background release | The lock expires. Its record is not written. |
/// | `clean-up` | a shutdown, or the release of a `check` | The shutdown returns early. The check's lock expires. |
///
/// The other tasks serve one connection or one request, and need no such handling. If one of them panics, its callers
/// get an error, or lose only the time that it would have saved them.
pub fn log_panic(task: &'static str, panic: &(dyn Any + Send)) {
    let text = panic_text(panic).unwrap_or_default();
    // The subscriber may be what has panicked, and may do so again.
    let _ = catch_unwind(AssertUnwindSafe(|| {
        tracing::error!(task, panic = %printable(text, SHOWN), "a background task has panicked");
    }));
}

/// Returns the message of a panic, unless its payload is not a string.
pub fn panic_text(panic: &(dyn Any + Send)) -> Option<&str> {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref::<&str>().copied())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::panic::resume_unwind;

    use tokio::time::timeout;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn allows_one_warning_in_a_minute() {
        let throttle = Throttle::default();
        let mut allowed = Vec::new();
        for second in 0..150 {
            allowed.extend(throttle.allows().then_some(second));
            sleep(SECOND).await;
        }
        assert_eq!(allowed, [0, 60, 120]);
    }

    #[tokio::test(start_paused = true)]
    async fn slows_down_a_task_that_always_panics() {
        let starts = Cell::new(0);
        let task = async || {
            starts.set(starts.get() + 1);
            resume_unwind(Box::new(()));
        };
        timeout(SECOND * 600, restart_after_panic("test", task)).await.unwrap_err();
        assert!((60..80).contains(&starts.get()), "{}", starts.get());
    }
}
