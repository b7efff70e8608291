//! [`Progress`]: when a connection last had a reply, and so how long its requests may wait.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use super::error::SendError;
use crate::backend::remote::reply_timer::has_backlog;
use crate::clock::now;
use crate::sync::lock;

/// How long a request may take while others get replies, in timeouts.
pub(super) const MAX_TIMEOUTS: u32 = 30;
/// How often one silence is excused: a request and its reply pass several tasks, and each may wait for a
/// busy runtime.
const MAX_EXCUSES: u8 = 10;

/// From when a request counts the silence of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Counted {
    FromReply,
    /// From the first batch after the last reply, because a busy runtime may be slow to send it.
    FromSend,
}

#[derive(Debug)]
pub(super) struct Progress {
    timeout: Duration,
    silence: Mutex<Silence>,
    is_stalled: AtomicBool,
}

/// The time since the last reply.
#[derive(Debug)]
struct Silence {
    since: Instant,
    first_send: Option<Instant>,
    last_queued: Instant,
    /// Whether it began with a timeout or more without requests, in which a balancer may have forgotten the
    /// connection.
    began_idle: bool,
    /// Until when it is excused, because this process was too busy to send or to read.
    excused_until: Instant,
    excuses: u8,
}

impl Silence {
    fn begin() -> Self {
        let since = now();
        Self {
            since,
            first_send: None,
            last_queued: since,
            began_idle: false,
            excused_until: since,
            excuses: 0,
        }
    }

    /// Returns when it has lasted too long. `late` is how long after its timer the request was polled.
    fn deadline(
        &mut self,
        counted: Counted,
        timeout: Duration,
        now: Instant,
        late: Duration,
    ) -> Instant {
        let begin = match counted {
            Counted::FromReply => self.since,
            Counted::FromSend => self.first_send.unwrap_or(now),
        };
        let deadline = self.excused_until.max(begin + timeout);
        if deadline > now || self.excuses == MAX_EXCUSES {
            return deadline;
        }
        // While a burst still arrives, the task that reads the replies may wait behind it, although timers do not.
        let is_in_burst = now - self.last_queued < timeout / 4 && has_backlog();
        let late = if is_in_burst { timeout } else { late };
        if late <= timeout / 10 {
            return deadline;
        }
        (self.excused_until, self.excuses) = (now + late.min(timeout), self.excuses + 1);
        self.excused_until
    }
}

impl Progress {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, silence: Mutex::new(Silence::begin()), is_stalled: AtomicBool::new(false) }
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Records a request on a connection that had none.
    pub(super) fn resume(&self, at: Instant) {
        let mut silence = lock(&self.silence);
        silence.began_idle |= !self.is_stalled() && at - silence.since >= self.timeout;
    }

    pub(super) fn note_queued(&self, at: Instant) {
        lock(&self.silence).last_queued = at;
    }

    pub(super) fn note_send(&self, at: Instant) {
        lock(&self.silence).first_send.get_or_insert(at);
    }

    pub(super) fn note_reply(&self) {
        let mut silence = lock(&self.silence);
        *silence = Silence::begin();
        self.is_stalled.store(false, Ordering::Relaxed);
    }

    /// Awaits the reply to a request that began at `since`, for as long as the connection makes progress. Calls
    /// `stalled` if it is the first to see that there is none.
    pub(super) async fn in_time<F: Future + Unpin>(
        &self,
        since: Instant,
        counted: Counted,
        mut reply: F,
        stalled: impl FnOnce(),
    ) -> Result<F::Output, SendError> {
        let mut deadline = since + self.timeout;
        loop {
            if let Ok(reply) = timeout_at(deadline.into(), &mut reply).await {
                return Ok(reply);
            }
            let (mut silence, now) = (lock(&self.silence), now());
            deadline = silence.deadline(counted, self.timeout, now, now - deadline);
            if deadline <= now {
                let error = if silence.began_idle { SendError::Stale } else { SendError::NoReply };
                let was_stalled = self.is_stalled.swap(true, Ordering::Relaxed);
                drop(silence);
                if !was_stalled {
                    stalled();
                }
                return Err(error);
            }
            let limit = self.timeout * MAX_TIMEOUTS;
            if now >= since + limit {
                return Err(SendError::Overdue(limit));
            }
            deadline = deadline.min(since + limit);
        }
    }
}
