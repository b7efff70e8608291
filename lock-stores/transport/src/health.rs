//! [`HealthState`]: when another connection is tried, and when this one is closed.
//!
//! This reads no clock and does no I/O. The sender and the pool report [`Event`]s, and carry out the [`Action`]s.
//!
//! ```text
//!          a reply is overdue             its replacement works, or it stays silent for too long
//! Healthy --------------------> Suspect ---------------------------------------------------------------> GivenUp
//!         <--------------------
//!   a reply, or the request is withdrawn
//! ```
//!
//! Too long is ten timeouts, or the limit for connecting if that is longer, plus the allowance. A replacement works
//! once it is open and, in PostgreSQL and etcd, has made a test write. One is also tried if a renewal is repeated while
//! the connection is silent, or if another connection to the server was given up.
//!
//! **One overdue reply does not close a connection.** On a slow server, it would be closed just before its reply, and
//! so would each one after it.
//!
//! **A reply is overdue only if the whole connection is silent.** A fixed timeout for each request would fail the tail
//! of every large burst, although the server works well. So when the timer of a request fires:
//!
//! 1. If any reply has arrived within the last timeout, the server is alive. For a slow server, that period is its
//!    allowance: twice the delay of its recent late replies.
//! 2. If our own runtime was behind, the replies may only be unread, and the deadline is extended.
//! 3. Otherwise, the connection becomes suspect.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::latency::{Limits, Purpose};
use super::stall::Wakeup;

/// How often one silence is extended for a busy runtime. Once is not enough, because a request and its reply pass
/// several tasks, and each may have to wait. Without a bound, a busy process would never notice a dead server.
const MAX_EXTENSIONS: u8 = 10;
/// For how many timeouts a connection is kept if the two before it were given up in a row. The server is then probably
/// slow in a way that a test write does not show, and one late reply has to get through.
const KEEP_THIRD_CONNECTION: u32 = 4;
/// For how many timeouts no further connection is opened while a new one makes its test write. It would probably wait
/// for the same disk.
const AWAIT_TEST_WRITE: u32 = 2;

/// The state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Healthy,
    /// A reply is overdue. The connection is still read, and a replacement is tried alongside it.
    Suspect,
    /// Its requests have failed, and it is never used again.
    GivenUp,
}

/// What happens to a connection.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    /// A request has come while no other was under way.
    Resumed,
    /// A request has joined the send queue.
    Queued,
    /// A batch was sent. It has a number if replies come in any order.
    Sent(Option<u64>),
    /// A batch has its replies. If replies come in order, a part of them counts too.
    Replied(Option<u64>),
    /// No request is queued or in flight any longer.
    Drained,
    /// The timer of a request has fired, which has had no reply since `silent_since`.
    TimerFired {
        waiting: Waiting,
        silent_since: Instant,
        wakeup: Wakeup,
        limits: Limits,
    },
    /// A renewal is about to be sent. The one before it was to be repeated if it had no reply after this time.
    Renewing {
        retry_after: Duration,
    },
    /// Another connection to the same server was given up. Only ZooKeeper reports this. The pool passes `should_move`
    /// to `takes_requests` instead.
    OtherGivenUp,
    /// This connection replaces a suspect one. If that had itself replaced a suspect one, `previous` says when.
    TookOver {
        previous: Option<Instant>,
    },
    /// A replacement is open, and makes a write to show that it is better than this connection.
    TestWriteBegan,
    TestWriteEnded,
    /// No replacement could be opened, as on a server that has reached its limit of connections. `stays` is set if
    /// the replacement was wanted because another connection to this server was given up. This one then takes requests
    /// again for as long as it is healthy, because the callers would otherwise have no connection at all.
    ReplacementFailed {
        stays: bool,
    },
    /// A reply suggests that a new connection may reach a better server. The next request tries to open one, and takes
    /// this one again if that fails.
    ReplacementWanted,
    /// A replacement would work, but can be opened only once this connection is closed, as in ZooKeeper.
    ReplacementPossible,
    /// New requests take another connection. Those in flight may still finish here. But as soon as one is overdue,
    /// they fail, so that their callers try the other connection.
    Replaced,
    /// The sender's task has ended.
    Ended,
}

/// What the code around a connection has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Open a replacement, at [`HealthState::next_replacement`] at the earliest.
    TryAnother,
    /// Stop doing that, because the reply has come after all.
    Keep,
    /// Fail the requests, and reset the socket.
    Close,
    /// Fail the requests, without blaming the server.
    FailRequests,
}

/// What waits for a reply. That decides from when its silence counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waiting {
    /// A caller. It counts from the last reply.
    Caller,
    /// A caller whose request is in the send queue of its own runtime. It counts from the first batch after the last
    /// reply: a busy runtime may be slow to send that, and the server cannot reply to what it has not received.
    QueuedCaller,
    /// A batch. One with a number ignores the replies to later batches, because the server may have dropped it.
    Batch(Option<u64>),
}

/// All that is known about the replies of one connection.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent of each other")]
pub(super) struct HealthState {
    usual: Limits,
    health: Health,
    gap: Gap,
    /// What has made the connection suspect, and since when it has had no reply.
    overdue: Option<(Waiting, Instant)>,
    /// Where replies come in any order: the batches in flight by their numbers, each with the start of its silence.
    batches: BTreeMap<u64, Instant>,
    took_over_at: Option<Instant>,
    is_third_in_a_row: bool,
    test_write_since: Option<Instant>,
    stays: bool,
    wants_replacement: bool,
    is_replaced: bool,
}

/// The time since the last reply.
#[derive(Debug)]
struct Gap {
    since: Instant,
    first_send: Option<Instant>,
    /// A recent request in the queue shows that a burst is still arriving.
    last_queued: Instant,
    may_be_stale: bool,
    /// The deadline after the last extension.
    extended_until: Instant,
    extensions: u8,
}

impl HealthState {
    pub(super) fn new(usual: Limits, now: Instant) -> Self {
        Self {
            usual,
            health: Health::Healthy,
            gap: Gap::begin(now),
            overdue: None,
            batches: BTreeMap::new(),
            took_over_at: None,
            is_third_in_a_row: false,
            test_write_since: None,
            stays: false,
            wants_replacement: false,
            is_replaced: false,
        }
    }

    /// Applies an event, and returns what has to be done.
    #[inline]
    pub(super) fn handle(&mut self, event: Event, now: Instant) -> &'static [Action] {
        let before = self.health;
        match event {
            Event::Resumed => self.gap.may_be_stale |= now >= self.gap.since + self.usual.timeout,
            Event::Queued => self.gap.last_queued = now,
            Event::Sent(number) => {
                self.gap.first_send.get_or_insert(now);
                if let Some(number) = number {
                    self.batches.insert(number, now);
                }
            }
            Event::Replied(number) => self.on_reply(number, now),
            // If a request is still recorded as overdue, it was withdrawn before it was sent, as happens while the
            // runtime is blocked. No reply would ever clear the suspicion, and a server that has reached its limit of
            // connections accepts no replacement.
            Event::Drained => {
                if self.overdue.take().is_some() {
                    self.change(Health::Suspect, Health::Healthy);
                }
            }
            Event::TimerFired { waiting, silent_since, wakeup, limits } => {
                self.on_timer(waiting, silent_since, wakeup, limits);
            }
            // A lease may end sooner than a timeout. The previous renewal was sent a moment after its retry timer
            // started, so slightly less than `retry_after` has passed since then, and nine tenths have to be enough.
            Event::Renewing { retry_after } => {
                if self.gap.first_send.is_some_and(|sent| now - sent >= retry_after / 10 * 9) {
                    self.change(Health::Healthy, Health::Suspect);
                }
            }
            Event::OtherGivenUp => self.change(Health::Healthy, Health::Suspect),
            Event::TookOver { previous } => {
                self.took_over_at = Some(now);
                self.is_third_in_a_row =
                    previous.is_some_and(|at| now - at < self.usual.of(Purpose::KeepConnection));
            }
            Event::TestWriteBegan => self.test_write_since = Some(now),
            Event::TestWriteEnded => self.test_write_since = None,
            Event::ReplacementFailed { stays } => {
                self.stays = stays;
                self.wants_replacement = false;
                self.gap.may_be_stale = false;
            }
            Event::ReplacementWanted => self.wants_replacement = true,
            Event::ReplacementPossible => self.change(Health::Suspect, Health::GivenUp),
            Event::Replaced => self.is_replaced = true,
            Event::Ended => {
                self.health = Health::GivenUp;
                return &[Action::FailRequests];
            }
        }
        if self.is_replaced {
            self.change(Health::Suspect, Health::GivenUp);
        }
        match (before, self.health) {
            (Health::Healthy, Health::Suspect) => &[Action::TryAnother],
            (Health::Healthy, Health::GivenUp) => &[Action::TryAnother, Action::Close],
            (Health::Suspect, Health::Healthy) => &[Action::Keep],
            (Health::Suspect, Health::GivenUp) => &[Action::Close],
            _ => &[],
        }
    }

    fn on_reply(&mut self, number: Option<u64>, now: Instant) {
        self.gap = Gap::begin(now);
        if let Some(number) = number {
            self.batches.remove(&number);
            // A busy server may only now have come to the later batches.
            self.batches.range_mut(number..).for_each(|(_, since)| *since = now);
            if self.overdue_batch().is_some_and(|overdue| overdue < number) {
                return;
            }
        }
        self.overdue = None;
        self.change(Health::Suspect, Health::Healthy);
    }

    #[cold]
    fn on_timer(&mut self, waiting: Waiting, since: Instant, wakeup: Wakeup, limits: Limits) {
        if self.deadline(since, limits) > wakeup.at
            || self.gap.extend(since, wakeup, limits.timeout)
        {
            return;
        }
        // An overdue batch is never overwritten, because its number says which reply ends the silence.
        if self.overdue_batch().is_none() {
            let earliest = self.overdue.map_or(since, |(_, earlier)| earlier.min(since));
            self.overdue = Some((waiting, earliest));
        }
        self.change(Health::Healthy, Health::Suspect);
        // Only the timer of a batch may close the connection. A caller may be on another runtime, while that of the
        // connection is merely blocked.
        if matches!(waiting, Waiting::Batch(_))
            && wakeup.at - since >= limits.of(Purpose::KeepConnection) + limits.allowance
        {
            self.health = Health::GivenUp;
        }
    }

    fn change(&mut self, from: Health, to: Health) {
        if self.health == from {
            self.health = to;
        }
    }

    fn overdue_batch(&self) -> Option<u64> {
        let Some((Waiting::Batch(number), _)) = self.overdue else { return None };
        number
    }

    pub(super) fn health(&self) -> Health {
        self.health
    }

    /// Returns from when the silence counts for a request that `began` then.
    pub(super) fn silent_since(&self, waiting: Waiting, began: Instant, now: Instant) -> Instant {
        began.max(match (waiting, self.overdue) {
            (Waiting::Batch(Some(number)), _) => {
                self.batches.get(&number).copied().unwrap_or(began)
            }
            (Waiting::QueuedCaller, None) => self.gap.first_send.unwrap_or(now),
            // A request that waits behind an overdue batch is never sent, and would otherwise count no silence.
            (Waiting::QueuedCaller, Some(_)) | (_, None) => self.gap.since,
            (_, Some((_, since))) => since,
        })
    }

    /// Returns when a reply is overdue.
    pub(super) fn deadline(&self, silent_since: Instant, limits: Limits) -> Instant {
        // A slow server gets more time so that we open no new connections to it. If this one has already been replaced,
        // as after a failover, a longer wait would only keep callers from using its replacement.
        let limit = if self.is_replaced { limits.timeout } else { limits.reply };
        self.gap.extended_until.max(silent_since + limit)
    }

    /// Returns the earliest time at which a replacement may be opened; `None`: at once. If a renewal asks, it passes
    /// its `retry_after`, because it cannot afford a longer pause.
    pub(super) fn next_replacement(&self, retry_after: Option<Duration>) -> Option<Instant> {
        let pause = |timeouts: u32| {
            let usual = self.usual.timeout * timeouts;
            retry_after.map_or(usual, |retry_after| retry_after.min(usual))
        };
        let kept_since = self.took_over_at.filter(|_| self.is_third_in_a_row);
        let kept_until = kept_since.map(|since| since + pause(KEEP_THIRD_CONNECTION));
        kept_until.max(self.test_write_since.map(|since| since + pause(AWAIT_TEST_WRITE)))
    }

    /// Whether new requests may take this connection. If another one to its server was given up, it `should_move`. It
    /// still serves if no replacement can be had, as on a full server.
    pub(super) fn takes_requests(&self, should_move: bool) -> bool {
        self.health == Health::Healthy && (self.stays || !should_move)
    }

    /// Whether a replacement was [asked for](Event::ReplacementWanted), and has not been tried yet.
    pub(super) fn wants_replacement(&self) -> bool {
        self.wants_replacement
    }

    /// Returns when this connection replaced a suspect one; `None` if its predecessor was not suspect.
    pub(super) fn took_over_at(&self) -> Option<Instant> {
        self.took_over_at
    }

    pub(super) fn awaits_test_write(&self) -> bool {
        self.test_write_since.is_some()
    }

    pub(super) fn last_reply(&self) -> Instant {
        self.gap.since
    }

    /// Whether a load balancer may have dropped the connection while it was idle, so that a caller should try a new
    /// one. Once a replacement has failed too, that would only keep the caller beyond its `wait`.
    pub(super) fn may_be_stale(&self) -> bool {
        self.gap.may_be_stale
    }
}

impl Gap {
    fn begin(since: Instant) -> Self {
        Self {
            since,
            first_send: None,
            last_queued: since,
            may_be_stale: false,
            extended_until: since,
            extensions: 0,
        }
    }

    /// Extends a deadline that has passed if our own runtime is to blame, and returns whether it has.
    fn extend(&mut self, silent_since: Instant, wakeup: Wakeup, timeout: Duration) -> bool {
        // A backlog explains the whole silence only while a burst is still arriving. Otherwise, a process that always
        // has one would use up all extensions before it notices a dead server.
        let is_in_burst = wakeup.at - self.last_queued < timeout / 4;
        let since = if is_in_burst { silent_since } else { wakeup.due };
        let lost = wakeup.lost_time(since, timeout / 10);
        if lost.is_zero() || self.extensions == MAX_EXTENSIONS {
            return false;
        }
        // The reader gets as much time again as the runtime was behind.
        self.extended_until = wakeup.at + lost.min(timeout);
        self.extensions += 1;
        true
    }
}
