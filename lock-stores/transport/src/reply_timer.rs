//! [`ReplyTimer`]: a timeout that does not count the time in which our own runtime is too busy to read the reply.
//!
//! Tokio's timers fire on time even while thousands of tasks wait to run, among them the one that would read the reply.
//! So this timer sleeps in short intervals, checks after each whether the runtime was behind, and moves its deadline by
//! the time that was lost.
//!
//! It times a single operation, mainly connecting. The requests on an open connection share another detector of a
//! silent server, in `health.rs`, which costs less for each request, and for which any reply on the connection
//! is a sign of life.

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use contract::StoreError;
use contract::internal::{Credentials, lock};
use tokio::time::{Instant, sleep_until};

use super::latency::{Latency, Purpose, TimeLimit};
use super::stall::Wakeup;

/// Into how many intervals the limit is divided. A single sleep would miss a stall that ends before the deadline.
const CHECKS: u32 = 10;
/// By how many limits a busy runtime can extend the wait. Without a bound, a process that is always busy would never
/// notice a dead server.
const MAX_EXTENSION: u32 = 10;

/// Limits the wait for the next reply of a server.
#[derive(Debug)]
pub struct ReplyTimer {
    limit: TimeLimit,
    interval: Duration,
    /// Where the times of the replies are recorded.
    latency: Option<Latency>,
    /// `None` while it is suspended.
    wait: Mutex<Option<Wait>>,
    /// The explanation of the [step](Self::step) that is awaited, if that is not a reply of the server.
    cause: Mutex<Option<&'static str>>,
    /// What to append to a timeout, to say which server was silent.
    suffix: OnceLock<String>,
}

/// The wait for one reply.
#[derive(Debug, Clone, Copy)]
struct Wait {
    /// When it began, moved forward by the time that our runtime has lost.
    since: Instant,
    /// When the reply was last seen to be missing.
    checked: Instant,
}

impl Wait {
    fn begin() -> Self {
        let since = Instant::now();
        Self { since, checked: since }
    }
}

/// The error of [`timeout`].
#[derive(Debug)]
pub struct Elapsed;

/// Awaits `future` for `limit`, plus the time in which the runtime is behind with its tasks.
pub async fn timeout<F: Future>(
    limit: impl Into<TimeLimit>,
    future: F,
) -> Result<F::Output, Elapsed> {
    let timer = ReplyTimer::with_limit(limit.into());
    tokio::select! {
        biased;
        output = future => Ok(output),
        () = timer.expired() => Err(Elapsed),
    }
}

/// Awaits one `reply` without a limit, and records how long it has taken unless it is an error.
pub async fn measure<T, E>(
    latency: &Latency,
    reply: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let (sent, timer) = (Instant::now().into_std(), ReplyTimer::new(latency));
    let mut reply = std::pin::pin!(reply);
    tokio::select! {
        biased;
        reply = &mut reply => reply.inspect(|_| latency.record_reply(sent, timer.end_wait())),
        () = timer.silent_for(latency.limit(Purpose::KeepConnection).into()) => reply.await,
    }
}

impl ReplyTimer {
    /// Returns a timer that follows the limit of a server, and records the times of its replies.
    pub fn new(latency: &Latency) -> Self {
        Self { latency: Some(latency.clone()), ..Self::with_limit(latency.growing(Purpose::Reply)) }
    }

    fn with_limit(limit: TimeLimit) -> Self {
        let wait = Mutex::new(Some(Wait::begin()));
        Self {
            interval: limit.get() / CHECKS,
            limit,
            latency: None,
            wait,
            cause: Mutex::default(),
            suffix: OnceLock::new(),
        }
    }

    /// Records a reply, after which the limit starts again.
    pub fn restart(&self) {
        let delay = self.end_wait();
        // A quick step of a handshake does not show that the server has recovered: its kernel or a proxy may answer it.
        if let Some(latency) = self.latency.as_ref().filter(|latency| delay >= latency.timeout()) {
            latency.record(delay);
        }
    }

    /// Begins the next wait, and returns how long the last one has taken.
    fn end_wait(&self) -> Duration {
        let ended = lock(&self.wait).replace(Wait::begin());
        // If a check is overdue, the runtime was blocked, and the reply may have lain unread for all that time.
        ended.map_or(Duration::ZERO, |wait| {
            Instant::now().min(wait.checked + self.interval) - wait.since
        })
    }

    /// Stops the timer during a step that has a limit of its own, and restarts it afterwards.
    pub async fn suspend<F: Future>(&self, step: F) -> F::Output {
        *lock(&self.wait) = None;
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
        *lock(&self.wait) = Some(Wait::begin());
        output
    }

    /// Asks the application for the user and the password of a new connection.
    ///
    /// A slow callback counts as a slow server: callers fail when this timer expires, but the attempt to connect goes
    /// on. If the callback were cancelled then, one that always needs longer would keep the manager from connecting.
    pub async fn ask(&self, credentials: &Credentials) -> Result<(String, String), StoreError> {
        self.step(Credentials::TOO_SLOW, credentials.ask()).await
    }

    /// Adds `text` to the message of a timeout, for a server that is not the one in the URL.
    pub fn set_timeout_suffix(&self, text: &str) {
        self.suffix.get_or_init(|| text.to_owned());
    }

    /// Returns what to append to the message of a timeout: the step that is under way, and the server.
    pub(super) fn details(&self) -> String {
        let cause = lock(&self.cause).map(|cause| format!(": {cause}")).unwrap_or_default();
        cause + self.suffix.get().map_or("", String::as_str)
    }

    /// Completes when the server has been silent for the limit.
    pub async fn expired(&self) {
        self.silent_for(self.limit.clone()).await;
    }

    /// Completes when the server has been silent for another limit than the timer's own.
    pub async fn silent_for(&self, limit: TimeLimit) {
        let interval = self.interval;
        let mut extension_left = limit.get() * MAX_EXTENSION;
        loop {
            let began = Instant::now();
            let due = match lock(&self.wait).map(|wait| wait.since + limit.get()) {
                Some(deadline) if deadline <= began => return,
                Some(deadline) => deadline.min(began + interval),
                None => began + interval,
            };
            sleep_until(due).await;
            let wakeup = Wakeup::now(due.into());
            let lost = wakeup.lost_time(began.into(), interval / 2).min(extension_left);
            let Some(wait) = &mut *lock(&self.wait) else { continue };
            wait.checked = Instant::now();
            wait.since += lost;
            extension_left -= lost;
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
