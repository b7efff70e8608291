//! [`ReplyTimer`]: a timeout that does not count the time in which our own runtime is too busy to read the reply.
//!
//! Tokio's timers fire on time even while thousands of tasks wait to run, among them the one that would read the reply.
//! So this timer sleeps in short intervals, checks after each whether the runtime was behind, and moves its deadline by
//! the time that was lost.
//!
//! It times a single operation, mainly connecting. The requests on an open connection share another detector of a
//! silent server, in `sender/progress.rs`, which costs less for each request, and for which any reply on the connection
//! is a sign of life.

use std::sync::Mutex;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

use crate::sync::lock;

/// Into how many intervals the limit is divided. A single sleep would miss a stall that ends before the deadline.
const CHECKS: u32 = 10;
/// Above how many tasks in its global queue a runtime counts as behind. Timers still fire on time then, so their
/// lateness does not show it, but a task that reads replies may wait behind all of these.
const BACKLOG: usize = 64;
/// By how many limits a busy runtime can extend the wait. Without a bound, a process that is always busy would never
/// notice a dead server.
const MAX_EXTENSION: u32 = 10;

/// Limits the wait for the next reply of a server.
#[derive(Debug)]
pub(crate) struct ReplyTimer {
    limit: Duration,
    /// `None` while it is suspended.
    deadline: Mutex<Option<Instant>>,
    /// The explanation of the [step](Self::step) that is awaited, if that is not a reply of the server.
    cause: Mutex<Option<&'static str>>,
}

/// The error of [`timeout`].
#[derive(Debug)]
pub(crate) struct Elapsed;

/// Awaits `future` for `limit`, plus the time in which the runtime is behind with its tasks.
pub(crate) async fn timeout<F: Future>(limit: Duration, future: F) -> Result<F::Output, Elapsed> {
    let timer = ReplyTimer::new(limit);
    tokio::select! {
        biased;
        output = future => Ok(output),
        () = timer.expired() => Err(Elapsed),
    }
}

/// Whether the current runtime is behind with its tasks.
pub(super) fn has_backlog() -> bool {
    Handle::current().metrics().global_queue_depth() > BACKLOG
}

impl ReplyTimer {
    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, deadline: Mutex::new(Some(Instant::now() + limit)), cause: Mutex::default() }
    }

    /// Records a reply, after which the limit starts again.
    pub(crate) fn restart(&self) {
        *lock(&self.deadline) = Some(Instant::now() + self.limit);
    }

    /// Stops the timer during a step that has a limit of its own, and restarts it afterwards.
    pub(crate) async fn suspend<F: Future>(&self, step: F) -> F::Output {
        *lock(&self.deadline) = None;
        let output = step.await;
        self.restart();
        output
    }

    /// Awaits a step that does not involve the server, such as fetching credentials, with the time limit of a reply. If
    /// the timer expires meanwhile, `cause` keeps the error from blaming the server.
    pub(super) async fn step<F: Future>(&self, cause: &'static str, step: F) -> F::Output {
        *lock(&self.cause) = Some(cause);
        let output = step.await;
        *lock(&self.cause) = None;
        self.restart();
        output
    }

    /// Returns the `cause` of the step in progress, or `None` while the server is awaited.
    pub(super) fn cause(&self) -> Option<&'static str> {
        *lock(&self.cause)
    }

    /// Completes when the server has been silent for the limit.
    pub(super) async fn expired(&self) {
        let interval = self.limit / CHECKS;
        let mut extension_left = self.limit * MAX_EXTENSION;
        loop {
            let began = Instant::now();
            let due = match *lock(&self.deadline) {
                Some(deadline) if deadline <= began => return,
                Some(deadline) => deadline.min(began + interval),
                None => began + interval,
            };
            sleep_until(due).await;
            // With a backlog, the whole interval is lost. Otherwise, only the time by which the sleep ended late.
            let lost =
                if has_backlog() { began.elapsed() } else { due.elapsed() }.min(extension_left);
            // Every sleep ends a little late. Counting that would stretch each timeout, even on an idle runtime.
            if let Some(deadline) = &mut *lock(&self.deadline)
                && lost > interval / 2
            {
                *deadline += lost;
                extension_left -= lost;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn extends_the_limit_by_a_bounded_stall() {
        for (stall, total) in [(0, 1_000), (3_100, 4_000), (60_000, 60_000)] {
            let began = Instant::now();
            let waiting = timeout(Duration::from_secs(1), pending::<()>());
            let _ = tokio::join!(waiting, advance(Duration::from_millis(stall)));
            assert_eq!(began.elapsed().as_millis(), total);
        }
    }
}
