//! [`Progress`]: the timers of one connection, around the [`HealthState`] that makes the decisions.
//!
//! A caller waits for as long as its [`patience`] lasts, in [`Progress::await_reply`]. Its batch waits until the
//! connection is given up, in [`Progress::await_batch`], so that a late reply is measured even if the caller has gone.
//!
//! A single operation such as connecting has no other replies to go by, and uses a
//! [`ReplyTimer`](crate::reply_timer::ReplyTimer) instead.

use std::fmt;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use contract::internal::patience::{self, OVERLOAD_TIMEOUTS};
use contract::internal::{lock, now, wait_for};
use tokio::sync::Notify;
use tokio::time::{sleep_until, timeout_at};

use super::error::SendError;
use crate::health::{Action, Event, Health, HealthState, Waiting};
use crate::latency::Latency;
use crate::stall::Wakeup;

/// The replies of one connection.
pub struct Progress {
    pub latency: Latency,
    state: Mutex<HealthState>,
    /// Wakes the callers, and the task that opens a replacement.
    changed: Notify,
    /// Tells the backend, which owns the socket.
    on_change: Box<dyn Fn(Health) + Send + Sync>,
}

/// What a request finds when its timer fires.
enum Finding {
    InTimeUntil(Instant),
    SilentSince(Instant),
}

impl Progress {
    pub(super) fn new(
        latency: Latency,
        on_change: impl Fn(Health) + Send + Sync + 'static,
    ) -> Self {
        let state = Mutex::new(HealthState::new(latency.limits(), now()));
        Self { latency, state, changed: Notify::new(), on_change: Box::new(on_change) }
    }

    pub fn health(&self) -> Health {
        self.read(HealthState::health)
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&HealthState) -> T) -> T {
        read(&lock(&self.state))
    }

    /// Waits until the connection is no longer in this state.
    pub async fn leaves(&self, health: Health) {
        wait_for(&self.changed, || (self.health() != health).then_some(())).await;
    }

    /// Records an event that happens now, and acts on it.
    pub fn note(&self, event: Event) {
        self.note_at(event, now());
    }

    #[inline]
    pub(super) fn note_at(&self, event: Event, at: Instant) {
        let actions = lock(&self.state).handle(event, at);
        self.carry_out(actions);
    }

    /// Call this outside the mutex, because it runs code of the backend.
    fn carry_out(&self, actions: &[Action]) {
        for action in actions {
            self.changed.notify_waiters();
            match action {
                Action::TryAnother => (self.on_change)(Health::Suspect),
                Action::Keep => {
                    // No new connection will be opened, so nothing else would log the end of the outage.
                    self.latency.record_reached();
                    (self.on_change)(Health::Healthy);
                }
                Action::Close => (self.on_change)(Health::GivenUp),
                Action::FailRequests => {}
            }
        }
    }

    /// Awaits the reply for a caller whose request began at `since`. `due` is when to look at the connection first.
    pub(super) async fn await_reply<F: Future + Unpin>(
        &self,
        (since, mut due): (Instant, Instant),
        waiting: Waiting,
        mut reply: F,
    ) -> Result<F::Output, SendError> {
        if let Ok(reply) = timeout_at(due.into(), &mut reply).await {
            return Ok(reply);
        }
        let overload_limit = self.latency.timeout() * OVERLOAD_TIMEOUTS;
        let mut in_time_until = due;
        loop {
            let patience = patience::note(patience::Event::Slow(self.latency.allowance()));
            let finding = self.check(waiting, since, due);
            if let Finding::SilentSince(silent) = finding {
                patience::note(patience::Event::Silent(silent));
            }
            let health = self.health();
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
                        patience::note(patience::Event::FailingBy(silent));
                        return Err(self.explain(silent));
                    }
                    deadline
                }
            };
            if now() >= since + overload_limit {
                return Err(SendError::Overloaded(overload_limit));
            }
            due = due.min(since + overload_limit);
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
        number: Option<u64>,
        mut replies: F,
    ) -> Result<(F::Output, Duration), SendError> {
        let timeout = self.latency.timeout();
        // The delay is added up in short steps, and a step counts only if it has ended on time. Otherwise, a runtime
        // that was blocked would blame the server.
        let step = timeout / 10;
        let counted = |checked: Instant, due: Instant| {
            let lost = Wakeup::now(due).lost_time(checked, step);
            if lost.is_zero() { now() - checked } else { Duration::ZERO }
        };
        let (mut checked, mut due, mut delay) = (sent, sent, Duration::ZERO);
        let late_from = sent + timeout;
        while due < late_from {
            due = (checked + step).min(late_from);
            if let Ok(replies) = timeout_at(due.into(), &mut replies).await {
                return Ok((replies, Duration::ZERO));
            }
            // A step that ends on time shows that the replies have been missing for all the time so far. If the first
            // timeout were one long step, a short stall of our runtime at its end would leave `delay` at zero, and a
            // slow server would go unnoticed.
            (checked, delay) = (now(), delay.max(counted(sent, due)));
        }
        loop {
            self.check(Waiting::Batch(number), sent, due);
            let health = self.health();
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
            () = self.leaves(health) => None,
            () = sleep_until(due.into()) => None,
        }
    }

    /// Reports that a request's timer has fired, carries out the actions, and returns whether its reply is overdue.
    fn check(&self, waiting: Waiting, began: Instant, due: Instant) -> Finding {
        let (wakeup, limits) = (Wakeup::now(due), self.latency.limits());
        let mut state = lock(&self.state);
        let silent_since = state.silent_since(waiting, began, wakeup.at);
        let event = Event::TimerFired { waiting, silent_since, wakeup, limits };
        let actions = state.handle(event, wakeup.at);
        let deadline = state.deadline(silent_since, limits);
        drop(state);
        self.carry_out(actions);
        if deadline > wakeup.at {
            Finding::InTimeUntil(deadline)
        } else {
            Finding::SilentSince(silent_since)
        }
    }

    /// Returns the error for a request that has had no reply since `silent`.
    fn explain(&self, silent: Instant) -> SendError {
        match lock(&self.state) {
            state if state.last_reply() > silent => SendError::Dropped,
            state if state.may_be_stale() => SendError::Stale,
            _ => SendError::NoReply,
        }
    }
}

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.health().fmt(f)
    }
}
