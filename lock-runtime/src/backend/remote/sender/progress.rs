//! [`Progress`]: finds out that a connection is silent, and decides which callers go on waiting.
//!
//! A fixed timeout for each request would fail the tail of every large burst, although the server works well. So a
//! request whose timer fires looks at the connection:
//!
//! 1. If any reply has arrived within the server's [limit](Latency::limit), the server is alive.
//! 2. If our own runtime was behind, the replies may only be unread, and the deadline is extended.
//! 3. Otherwise, the connection becomes [suspect](Health::Suspect).
//!
//! A caller then waits for as long as its [`patience`] lasts, in [`Progress::await_reply`]. Its batch waits until the
//! connection is given up, in [`Progress::await_batch`], so that a late reply is measured even if the caller has gone.
//!
//! This detector serves all requests of an open connection, and does little until a timer fires. A single operation
//! such as connecting has no other replies to go by, and uses a
//! [`ReplyTimer`](crate::backend::remote::reply_timer::ReplyTimer) instead.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::time::{sleep_until, timeout_at};

use super::error::SendError;
use crate::backend::remote::health::{Health, HealthCell};
use crate::backend::remote::latency::{Latency, Purpose};
use crate::backend::remote::stall::lost_time;
use crate::clock::now;
use crate::store::patience::{self, Event, OVERLOAD_TIMEOUTS};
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
    /// From the last reply to a batch before the one with this number. A server that replies in any order may have
    /// dropped this batch, while it serves the later ones.
    EarlierBatch(u64),
}

/// The replies of one connection.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) health: HealthCell,
    pub(crate) latency: Latency,
    state: Mutex<ProgressState>,
}

#[derive(Debug)]
struct ProgressState {
    gap: Gap,
    /// The silence that has made the connection suspect: how it is counted, and when it began.
    overdue: Option<(SilenceStart, Instant)>,
    /// Where replies come in any order: the batches in flight by their numbers, each with the start of its silence.
    batches: BTreeMap<u64, Instant>,
}

/// The time since the last reply.
#[derive(Debug)]
struct Gap {
    since: Instant,
    /// When the first batch after the last reply was sent.
    first_send: Option<Instant>,
    /// When a request with a timer of its own last joined the queue. A recent one shows that a burst is still arriving.
    last_queued: Instant,
    /// Whether the gap began with a timeout or more without requests, and no new connection has failed since. See
    /// [`SendError::Stale`].
    may_be_stale: bool,
    /// The deadline after the last extension.
    extended_until: Instant,
    extensions: u8,
}

/// What a request finds when its timer fires.
enum Finding {
    InTimeUntil(Instant),
    SilentSince(Instant),
}

impl Progress {
    pub(super) fn new(latency: Latency, health: HealthCell) -> Self {
        let state = ProgressState { gap: Gap::begin(), overdue: None, batches: BTreeMap::new() };
        Self { health, latency, state: Mutex::new(state) }
    }

    /// Makes the connection suspect before its usual limit, if a request has had no reply for about the `patience` of a
    /// renewal; see [`Latency::renewal_patience`].
    pub(crate) fn suspect_after(&self, patience: Duration) {
        let first_send = lock(&self.state).gap.first_send;
        // The previous renewal was sent a moment after its retry timer started. When the retry gets here, slightly less
        // than `patience` has passed since that send, so nine tenths have to be enough.
        if first_send.is_some_and(|sent| now() - sent >= patience / 10 * 9) {
            self.health.suspect();
        }
    }

    /// Records the reply to a part of a batch, where replies come in order.
    pub(crate) fn record_partial_reply(&self) {
        self.record_reply(SilenceStart::LastReply);
    }

    /// Records a request on an idle connection.
    pub(super) fn resume(&self, at: Instant) {
        let gap = &mut lock(&self.state).gap;
        gap.may_be_stale |= at - gap.since >= self.latency.timeout();
    }

    /// Records that an attempt to replace this connection has failed, so the idle time does not explain its silence.
    /// Otherwise, a call whose `wait` is over would go on to try a new connection itself.
    pub(in crate::backend::remote) fn record_failed_replacement(&self) {
        lock(&self.state).gap.may_be_stale = false;
    }

    pub(super) fn record_queued(&self, at: Instant) {
        lock(&self.state).gap.last_queued = at;
    }

    /// Records a batch, and returns how its silence is counted.
    pub(super) fn record_send(&self, at: Instant, replies_in_order: bool) -> SilenceStart {
        let mut state = lock(&self.state);
        state.gap.first_send.get_or_insert(at);
        if replies_in_order {
            return SilenceStart::LastReply;
        }
        let number = state.batches.last_key_value().map_or(0, |(last, _)| last + 1);
        state.batches.insert(number, at);
        SilenceStart::EarlierBatch(number)
    }

    /// Records the reply to the batch for which [`record_send`](Self::record_send) has returned `start`.
    pub(super) fn record_reply(&self, start: SilenceStart) {
        let mut state = lock(&self.state);
        state.gap = Gap::begin();
        if let SilenceStart::EarlierBatch(number) = start {
            state.batches.remove(&number);
            // A busy server may only now have come to the later batches.
            state.batches.range_mut(number..).for_each(|(_, since)| *since = now());
            if matches!(state.overdue, Some((SilenceStart::EarlierBatch(overdue), _)) if overdue < number)
            {
                return;
            }
        }
        state.overdue = None;
        drop(state);
        self.health.record_reply();
    }

    /// Awaits the reply for a caller whose request began at `since`. `due` is when to look at the connection first.
    pub(super) async fn await_reply<F: Future + Unpin>(
        &self,
        (since, mut due): (Instant, Instant),
        start: SilenceStart,
        mut reply: F,
    ) -> Result<F::Output, SendError> {
        if let Ok(reply) = timeout_at(due.into(), &mut reply).await {
            return Ok(reply);
        }
        let limit = self.latency.timeout() * OVERLOAD_TIMEOUTS;
        let mut in_time_until = due;
        loop {
            let patience = patience::note(Event::Slow(self.latency.allowance()));
            let finding = self.check(since, start, due);
            if let Finding::SilentSince(silent) = finding {
                patience::note(Event::Silent(silent));
            }
            let health = self.health.get();
            due = match finding {
                _ if health == Health::GivenUp => return Err(SendError::GivenUp),
                // Keep the deadline even if a quick reply on another connection has lowered the limit meanwhile. This
                // connection is then about to be replaced, and a caller that still waits can repeat its request.
                _ if now() < in_time_until => in_time_until,
                Finding::InTimeUntil(deadline) => {
                    in_time_until = deadline;
                    deadline
                }
                Finding::SilentSince(silent) => {
                    let deadline = patience.reply_deadline(silent);
                    if deadline <= now() {
                        patience::note(Event::Failed(silent));
                        return Err(self.explain(silent));
                    }
                    deadline
                }
            };
            if now() >= since + limit {
                return Err(SendError::Overdue(limit));
            }
            due = due.min(since + limit);
            // Boxed, because few requests come here, and this would be part of the future of each.
            if let Some(reply) = Box::pin(self.wait(&mut reply, health, due)).await {
                return Ok(reply);
            }
        }
    }

    /// Awaits the replies to a batch until the connection is given up. Also returns their delay, if they are late.
    pub(super) async fn await_batch<F: Future + Unpin>(
        &self,
        sent: Instant,
        start: SilenceStart,
        mut replies: F,
    ) -> Result<(F::Output, Duration), SendError> {
        let timeout = self.latency.timeout();
        // The delay is added up in short steps, and a step counts only if it has ended on time. Otherwise, a runtime
        // that was blocked would blame the server.
        let step = timeout / 10;
        let counted = |checked: Instant, due: Instant| {
            if lost_time(checked, due, step).is_zero() { now() - checked } else { Duration::ZERO }
        };
        let (mut checked, mut due, mut delay) = (sent, sent, Duration::ZERO);
        while due < sent + timeout {
            due = (checked + step).min(sent + timeout);
            if let Ok(replies) = timeout_at(due.into(), &mut replies).await {
                return Ok((replies, Duration::ZERO));
            }
            // A step that ends on time shows that the replies have been missing for all the time so far. If the first
            // timeout were one long step, a short stall of our runtime at its end would leave `delay` at zero, and a
            // slow server would go unnoticed.
            (checked, delay) = (now(), delay.max(counted(sent, due)));
        }
        loop {
            if let Finding::SilentSince(silent) = self.check(sent, start, due)
                && now() - silent >= self.latency.limit(Purpose::Silence) + self.latency.allowance()
            {
                self.health.give_up();
            }
            let health = self.health.get();
            if health == Health::GivenUp {
                return Err(SendError::GivenUp);
            }
            (checked, due) = (now(), now() + step);
            let arrived = Box::pin(self.wait(&mut replies, health, due)).await;
            delay += counted(checked, due);
            if let Some(replies) = arrived {
                return Ok((replies, delay));
            }
        }
    }

    /// Waits for a reply until `due`, or until the connection leaves the state `health`.
    async fn wait<F: Future>(&self, reply: F, health: Health, due: Instant) -> Option<F::Output> {
        tokio::select! {
            biased;
            reply = reply => Some(reply),
            () = self.health.leaves(health) => None,
            () = sleep_until(due.into()) => None,
        }
    }

    /// Looks at the connection for a request that began at `since`, and whose timer was set to `due`. Makes the
    /// connection suspect if it is silent.
    fn check(&self, since: Instant, start: SilenceStart, due: Instant) -> Finding {
        let mut state = lock(&self.state);
        let now = now();
        let silent = since.max(match (start, state.overdue) {
            (SilenceStart::EarlierBatch(number), _) => {
                state.batches.get(&number).copied().unwrap_or(since)
            }
            // A request that waits behind an overdue batch is never sent, and would otherwise count no silence.
            (SilenceStart::FirstSend, Some(_)) | (SilenceStart::LastReply, None) => state.gap.since,
            (SilenceStart::LastReply, Some((_, silent))) => silent,
            (SilenceStart::FirstSend, None) => state.gap.first_send.unwrap_or(now),
        });
        let timeout = self.latency.timeout();
        // The limit is raised to avoid opening new connections to a slow server. If this connection has already been
        // replaced, as after a failover, a longer wait would only keep callers from using its replacement.
        let limit =
            if self.health.is_replaced() { timeout } else { self.latency.limit(Purpose::Reply) };
        let deadline = state.gap.extend(silent, limit, timeout, due);
        if deadline > now {
            return Finding::InTimeUntil(deadline);
        }
        // An overdue batch is never overwritten here, because `record_reply` needs its number to know which reply ends
        // the silence.
        if !matches!(state.overdue, Some((SilenceStart::EarlierBatch(_), _))) {
            let earliest = state.overdue.map_or(silent, |(_, earlier)| earlier.min(silent));
            state.overdue = Some((start, earliest));
        }
        // Outside the mutex, because this runs code of the backend.
        drop(state);
        self.health.suspect();
        Finding::SilentSince(silent)
    }

    /// Returns the error for a request that has had no reply since `silent`.
    fn explain(&self, silent: Instant) -> SendError {
        match &lock(&self.state).gap {
            gap if gap.since > silent => SendError::Dropped,
            gap if gap.may_be_stale => SendError::Stale,
            _ => SendError::NoReply,
        }
    }
}

impl Gap {
    fn begin() -> Self {
        let since = now();
        Self {
            since,
            first_send: None,
            last_queued: since,
            may_be_stale: false,
            extended_until: since,
            extensions: 0,
        }
    }

    /// Returns the deadline of a request that has had no reply since `silent`, and whose timer was set to `due`. If it
    /// has passed and our runtime is to blame, it is extended.
    fn extend(
        &mut self,
        silent: Instant,
        limit: Duration,
        timeout: Duration,
        due: Instant,
    ) -> Instant {
        let (now, deadline) = (now(), self.extended_until.max(silent + limit));
        if deadline > now || self.extensions == MAX_EXTENSIONS {
            return deadline;
        }
        // A backlog explains the whole silence only while a burst is still arriving. Otherwise, a process that always
        // has one would use up all extensions before it notices a dead server.
        let is_in_burst = now - self.last_queued < timeout / 4;
        let lost = lost_time(if is_in_burst { silent } else { due }, due, timeout / 10);
        if lost.is_zero() {
            return deadline;
        }
        // The reader gets as much time again as the runtime was behind.
        (self.extended_until, self.extensions) = (now + lost.min(timeout), self.extensions + 1);
        self.extended_until
    }
}
