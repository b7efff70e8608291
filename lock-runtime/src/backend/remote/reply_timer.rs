//! [`ReplyTimer`]: a timeout that does not blame the server for a busy runtime.

use std::sync::Mutex;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

use crate::sync::lock;

/// How often the runtime is checked during one limit.
const CHECKS: u32 = 10;
/// How many tasks in the global queue of a runtime are a backlog. Timers overtake them, but other tasks do not.
const BACKLOG: usize = 64;
/// By how many limits a busy runtime can extend the wait.
const MAX_EXTENSION: u32 = 10;

/// How long to wait for the next reply of a server.
#[derive(Debug)]
pub(crate) struct ReplyTimer {
    limit: Duration,
    /// `None` while it is suspended.
    deadline: Mutex<Option<Instant>>,
}

/// The error of [`timeout`].
#[derive(Debug)]
pub(crate) struct Elapsed;

/// Awaits `future` for `limit`, plus the time in which the runtime is behind with its tasks.
pub(crate) async fn timeout<F: Future>(limit: Duration, future: F) -> Result<F::Output, Elapsed> {
    let patience = ReplyTimer::new(limit);
    tokio::select! {
        biased;
        output = future => Ok(output),
        () = patience.run_out() => Err(Elapsed),
    }
}

/// Whether the current runtime is behind with its tasks.
pub(super) fn has_backlog() -> bool {
    Handle::current().metrics().global_queue_depth() > BACKLOG
}

impl ReplyTimer {
    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, deadline: Mutex::new(Some(Instant::now() + limit)) }
    }

    /// Records a reply, after which the limit starts again.
    pub(crate) fn restart(&self) {
        *lock(&self.deadline) = Some(Instant::now() + self.limit);
    }

    /// Awaits a step that has a limit of its own.
    pub(crate) async fn suspend<F: Future>(&self, step: F) -> F::Output {
        *lock(&self.deadline) = None;
        let output = step.await;
        self.restart();
        output
    }

    /// Completes when the server has been silent for the limit.
    pub(super) async fn run_out(&self) {
        let (interval, mut spare) = (self.limit / CHECKS, self.limit * MAX_EXTENSION);
        loop {
            let began = Instant::now();
            let due = match *lock(&self.deadline) {
                Some(deadline) if deadline <= began => return,
                Some(deadline) => deadline.min(began + interval),
                None => began + interval,
            };
            sleep_until(due).await;
            let lost = if has_backlog() { began.elapsed() } else { due.elapsed() }.min(spare);
            if let Some(deadline) = &mut *lock(&self.deadline)
                && lost > interval / 2
            {
                *deadline += lost;
                spare -= lost;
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
