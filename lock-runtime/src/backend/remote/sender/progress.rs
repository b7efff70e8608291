//! [`Progress`]: tells a dead connection from a busy one.
//!
//! A fixed timeout for each request would fail the tail of every large burst, although the server works well. So a
//! request whose timer fires looks at the connection:
//!
//! 1. If any reply has arrived within the last timeout, the server is alive, and the request waits on.
//! 2. If our own runtime was behind, the replies may only be unread, and the deadline is extended.
//! 3. Otherwise, the request fails, and the connection is *stalled*, which makes the pool replace it.
//!
//! The first rule is right only if replies come in order. If they do not, [`Progress::limit`] also times each batch.
//!
//! This detector serves all requests of an open connection, and does nothing until a timer fires. A single operation
//! such as connecting has no other replies to go by, and uses a
//! [`ReplyTimer`](crate::backend::remote::reply_timer::ReplyTimer) instead.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use super::error::SendError;
use crate::backend::remote::reply_timer::{ReplyTimer, has_backlog};
use crate::clock::now;
use crate::store::retry::MAX_TIMEOUTS;
use crate::sync::lock;

/// How often one silence is extended for a busy runtime. Once is not enough, because a request and its reply pass
/// several tasks, and each may have to wait. Without a bound, a busy process would never notice a dead server.
const MAX_EXTENSIONS: u8 = 10;

/// From when a request counts the silence of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SilenceStart {
    /// From the last reply.
    LastReply,
    /// From the first batch after the last reply. A busy runtime may be slow to send it, and the server cannot reply to
    /// what it has not received.
    FirstSend,
}

#[derive(Debug)]
pub(super) struct Progress {
    timeout: Duration,
    silence: Mutex<Silence>,
    is_stalled: AtomicBool,
    /// Apart from `is_stalled`, which the reply to a direct request could still clear.
    has_ended: AtomicBool,
    /// The timers of [`Self::limit`], in the order in which their batches were sent.
    timers: Mutex<Vec<Weak<ReplyTimer>>>,
}

/// The time since the last reply.
#[derive(Debug)]
struct Silence {
    since: Instant,
    /// When the first batch after the last reply was sent.
    first_send: Option<Instant>,
    /// When a request with a timer of its own last joined the queue. A recent one shows that a burst is still arriving.
    last_queued: Instant,
    /// Whether the silence began with a timeout or more without requests. See [`SendError::Stale`].
    began_idle: bool,
    /// The deadline after the last extension.
    extended_until: Instant,
    extensions: u8,
}

impl Silence {
    fn begin() -> Self {
        let since = now();
        Self {
            since,
            first_send: None,
            last_queued: since,
            began_idle: false,
            extended_until: since,
            extensions: 0,
        }
    }

    /// Returns when the silence has lasted too long, and extends that time if our runtime is to blame. `late` is how
    /// long after its timer the request was polled.
    fn deadline(
        &mut self,
        start: SilenceStart,
        timeout: Duration,
        now: Instant,
        late: Duration,
    ) -> Instant {
        let begin = match start {
            SilenceStart::LastReply => self.since,
            SilenceStart::FirstSend => self.first_send.unwrap_or(now),
        };
        let deadline = self.extended_until.max(begin + timeout);
        if deadline > now || self.extensions == MAX_EXTENSIONS {
            return deadline;
        }
        // During a burst, the task that reads replies may wait behind the new callers. Timers still fire on time, so
        // `late` does not show it.
        let is_in_burst = now - self.last_queued < timeout / 4 && has_backlog();
        let late = if is_in_burst { timeout } else { late };
        // Every timer is a little late, which is no sign of a busy runtime.
        if late <= timeout / 10 {
            return deadline;
        }
        // The reader gets as much time again as the runtime was behind.
        (self.extended_until, self.extensions) = (now + late.min(timeout), self.extensions + 1);
        self.extended_until
    }
}

impl Progress {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            silence: Mutex::new(Silence::begin()),
            is_stalled: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            timers: Mutex::default(),
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed) || self.has_ended.load(Ordering::Relaxed)
    }

    /// Marks the connection as stalled for good, because the sender's task has ended.
    pub(super) fn record_end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    /// Records a request on an idle connection. On a stalled one, the time without replies was an outage and no idle
    /// time.
    pub(super) fn resume(&self, at: Instant) {
        let mut silence = lock(&self.silence);
        silence.began_idle |= !self.is_stalled() && at - silence.since >= self.timeout;
    }

    pub(super) fn record_queued(&self, at: Instant) {
        lock(&self.silence).last_queued = at;
    }

    pub(super) fn record_send(&self, at: Instant) {
        lock(&self.silence).first_send.get_or_insert(at);
    }

    pub(super) fn record_reply(&self) {
        let mut silence = lock(&self.silence);
        *silence = Silence::begin();
        self.is_stalled.store(false, Ordering::Relaxed);
    }

    /// Awaits the reply to a request that began at `since`, for as long as the connection makes progress. The first
    /// request to find the connection silent calls `stalled`.
    pub(super) async fn await_reply<F: Future + Unpin>(
        &self,
        since: Instant,
        start: SilenceStart,
        mut reply: F,
        stalled: impl FnOnce(),
    ) -> Result<F::Output, SendError> {
        let mut deadline = since + self.timeout;
        loop {
            if let Ok(reply) = timeout_at(deadline.into(), &mut reply).await {
                return Ok(reply);
            }
            let mut silence = lock(&self.silence);
            let now = now();
            deadline = silence.deadline(start, self.timeout, now, now - deadline);
            if deadline <= now {
                return Err(self.stall(silence, stalled));
            }
            let limit = self.timeout * MAX_TIMEOUTS;
            if now >= since + limit {
                return Err(SendError::Overdue(limit));
            }
            deadline = deadline.min(since + limit);
        }
    }

    /// Gives a batch that was sent at `sent` one timeout, however many later batches get their replies. The reply to an
    /// earlier batch starts that time again, because a busy server may only now have come to this one.
    pub(super) async fn limit<R>(
        &self,
        sent: Instant,
        replies: impl Future<Output = Result<R, SendError>>,
        stalled: impl FnOnce(),
    ) -> Result<R, SendError> {
        let timer = Arc::new(ReplyTimer::new(self.timeout));
        let own = Arc::downgrade(&timer);
        lock(&self.timers).retain(|timer| timer.strong_count() > 0);
        lock(&self.timers).push(Weak::clone(&own));
        tokio::select! {
            biased;
            replies = replies => replies.inspect(|_| {
                let timers = lock(&self.timers);
                let later = timers.iter().skip_while(|timer| !timer.ptr_eq(&own));
                for timer in later.filter_map(Weak::upgrade) {
                    timer.restart();
                }
            }),
            () = timer.expired() => {
                // The other replies may have stopped a moment after this batch was sent, so a retry should not rely on
                // this connection. The next reply shows that it is healthy.
                let silence = lock(&self.silence);
                let has_others = silence.since > sent;
                let error = self.stall(silence, stalled);
                Err(if has_others { SendError::Dropped } else { error })
            }
        }
    }

    /// Marks the connection as stalled, and returns the error for its silence.
    fn stall(&self, silence: MutexGuard<'_, Silence>, stalled: impl FnOnce()) -> SendError {
        let error = if silence.began_idle { SendError::Stale } else { SendError::NoReply };
        let was_stalled = self.is_stalled.swap(true, Ordering::Relaxed);
        drop(silence);
        // Outside the mutex, because this runs code of the backend.
        if !was_stalled {
            stalled();
        }
        error
    }
}
