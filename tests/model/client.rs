//! One client of the lock: the production state machines, and between them what the store and the watchdog
//! do with their events.

mod command;
mod replies;

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use lock_runtime::Fence;
use lock_runtime::internals::Jitter;
use lock_runtime::internals::lease::{Action, Event, LeaseState};
use lock_runtime::internals::waiter::{self, WaitTerms, Waiter};

use crate::bugs::Bug;
use crate::reference::{Epoch, FenceArgs, Inbox, Message, Release, Request, Token};
pub(crate) use command::{Command, Incoming, Outcome, Outgoing, What};

/// The clocks of the clients advance in steps of this length.
pub(crate) const TICK: Duration = Duration::from_millis(TICK_MS);
pub(crate) const TICK_MS: u64 = 50;

/// The instant at a tick.
pub(crate) fn at(tick: u64) -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START + TICK * u32::try_from(tick).expect("the horizon is near")
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    Idle,
    /// A `SET NX PX`, sent at this tick, has no reply yet.
    TakingFree {
        sent: u64,
        wait_until: Option<Instant>,
    },
    /// A request to the script has no reply yet. A message may arrive before.
    Requesting {
        waiter: Waiter,
        sent: u64,
        message: Option<(Message, u8)>,
    },
    Waiting(Waiter),
    Holding(LeaseState, Grant),
    Crashed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Grant {
    /// 0 if none was requested.
    pub(crate) fence: u64,
    pub(crate) contended: bool,
    /// How often the server had lost its data when it granted the lock.
    flushes: u8,
    /// The tick at which the routine renewal was sent that has no reply yet.
    routine: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Client {
    pub(crate) name: u8,
    /// How many attempts are left.
    pub(crate) attempts: u8,
    pub(crate) phase: Phase,
    pub(crate) outgoing: VecDeque<Outgoing>,
    pub(crate) incoming: VecDeque<Incoming>,
    /// Whether it does nothing on time.
    pub(crate) stopped: bool,
    /// Identifies its current connection.
    connection: u8,
    /// The epoch of the master at the other end.
    pub(crate) epoch: u64,
    /// How often the current token has joined the queue, which stands for the number of its place.
    pub(crate) place: u8,
}

/// What all clients have in common.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Setup {
    pub(crate) ttl: Duration,
    pub(crate) renew: bool,
    /// Whether a holder may be chosen for a routine renewal. That can happen at any time here, whatever its age.
    pub(crate) has_routine: bool,
    /// Whether a holder may pass its lease on to the next call of its manager.
    pub(crate) is_hot: bool,
    pub(crate) max_hold: Option<Duration>,
    /// How long each client waits; `None`: without a limit.
    pub(crate) wait: [Option<Duration>; 4],
    /// Which clients need fences.
    pub(crate) fenced: [bool; 4],
    /// For how many milliseconds a release keeps the key, for `min_hold`.
    pub(crate) keep: Option<u64>,
    pub(crate) has_inbox: bool,
    pub(crate) trusts_messages: bool,
    pub(crate) bug: Option<Bug>,
}

impl Setup {
    pub(crate) fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub(crate) fn ttl_ms(&self) -> u64 {
        millis(self.ttl)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).expect("durations are short")
}

impl Client {
    pub(crate) fn new(name: u8, attempts: u8) -> Self {
        let (outgoing, incoming) = Default::default();
        let (phase, stopped, connection, epoch, place) = (Phase::Idle, false, 0, 0, 0);
        Self { name, attempts, phase, outgoing, incoming, stopped, connection, epoch, place }
    }

    /// The token of the current attempt.
    pub(crate) fn token(&self) -> Token {
        self.name * 16 + self.attempts
    }

    /// The number of the client that uses the token.
    pub(crate) fn of(token: Token) -> usize {
        usize::from(token / 16)
    }

    pub(crate) fn inbox(&self) -> Inbox {
        self.connection * 4 + self.name
    }

    pub(crate) fn is_running(&self) -> bool {
        !matches!(self.phase, Phase::Idle | Phase::Crashed)
    }

    /// Whether the client still needs replies to the token.
    pub(crate) fn uses(&self, token: Token) -> bool {
        self.is_running() && self.token() == token
    }

    /// Whether the client may act as the holder, as far as the server remembers the grant.
    pub(crate) fn holds(&self, tick: u64, flushes: u8) -> bool {
        match &self.phase {
            Phase::Holding(lease, grant) => {
                grant.flushes == flushes && !lease.remaining(at(tick)).is_zero()
            }
            _ => false,
        }
    }

    /// Whether a poll or a renewal is due.
    pub(crate) fn is_due(&self, tick: u64) -> bool {
        match &self.phase {
            Phase::Waiting(waiter) => waiter.poll_at() <= at(tick),
            Phase::Holding(lease, _) => lease.next_tick().is_some_and(|next| next <= at(tick)),
            _ => false,
        }
    }

    fn send(&mut self, command: Command) {
        self.outgoing.push_back(Outgoing { command, is_copy: false });
    }

    pub(crate) fn start(&mut self, tick: u64, setup: &Setup) {
        self.attempts -= 1;
        self.place = 0;
        let number = usize::from(self.name);
        let wait_until = setup.wait[number].map(|wait| at(tick) + wait);
        if setup.fenced[number] {
            return self.wait(wait_until, tick, setup);
        }
        self.send(Command::TakeFree { token: self.token(), ttl: setup.ttl_ms() });
        self.phase = Phase::TakingFree { sent: tick, wait_until };
    }

    fn wait(&mut self, wait_until: Option<Instant>, tick: u64, setup: &Setup) {
        let Setup { ttl, trusts_messages, .. } = *setup;
        let fence_above = setup.fenced[usize::from(self.name)].then_some(Fence::new(0));
        let terms = WaitTerms { ttl, fence_above, wait_until, trusts_messages };
        self.request(Waiter::new(terms, at(tick), Jitter::new(0)), tick, setup);
    }

    fn request(&mut self, waiter: Waiter, tick: u64, setup: &Setup) {
        let waits = waiter.may_queue(at(tick));
        self.send(Command::Acquire(Request {
            token: self.token(),
            ttl: setup.ttl_ms(),
            poll_in: waits.then(|| millis(waiter.poll_interval())),
            inbox: (waits && setup.has_inbox).then(|| self.inbox()),
            fenced: setup.fenced[usize::from(self.name)],
            fence_args: self.fence_args(),
        }));
        self.phase = Phase::Requesting { waiter, sent: tick, message: None };
    }

    fn fence_args(&self) -> FenceArgs {
        FenceArgs { epoch: Epoch::Fixed(self.epoch), floor: 0 }
    }

    /// Does what is due.
    pub(crate) fn act(&mut self, tick: u64, setup: &Setup) {
        self.stopped = false;
        match &mut self.phase {
            Phase::Waiting(waiter) => {
                let waiter = waiter.clone();
                self.request(waiter, tick, setup);
            }
            Phase::Holding(lease, _) => match lease.step(Event::Tick, at(tick)) {
                Action::Renew => {
                    let (token, ttl) = (self.token(), setup.ttl_ms());
                    self.send(Command::Renew { token, ttl, sent: tick });
                }
                Action::Stop(_) => self.release(None),
                Action::Nothing => {}
            },
            _ => {}
        }
    }

    /// Sends a routine renewal, if the lease wants one.
    pub(crate) fn renew_routinely(&mut self, tick: u64, setup: &Setup) {
        let Phase::Holding(lease, grant) = &mut self.phase else { return };
        match lease.step(Event::Routine, at(tick)) {
            Action::Renew => {
                grant.routine = Some(tick);
                self.send(Command::Renew { token: self.token(), ttl: setup.ttl_ms(), sent: tick });
            }
            Action::Stop(_) => self.release(None),
            Action::Nothing => {}
        }
    }

    /// Releases the lock, or gives up.
    pub(crate) fn end(&mut self, tick: u64, setup: &Setup) {
        match &mut self.phase {
            Phase::Holding(lease, _) => {
                let keep = match lease.step(Event::Release, at(tick)) {
                    Action::Stop(_) => None,
                    Action::Nothing | Action::Renew => setup.keep,
                };
                self.release(keep);
            }
            _ if setup.has(Bug::RequestDropped) => self.phase = Phase::Idle,
            _ if setup.has(Bug::NativeCleanUp) => {
                self.send(Command::Unlock(self.token()));
                self.finish();
            }
            _ => self.abandon(),
        }
    }

    fn release(&mut self, keep: Option<u64>) {
        if matches!(self.phase, Phase::Holding(_, Grant { contended: false, .. })) && keep.is_none()
        {
            self.send(Command::Unlock(self.token()));
        } else {
            self.release_by_script(self.token(), keep, false);
        }
        self.finish();
    }

    pub(crate) fn release_by_script(&mut self, token: Token, keep: Option<u64>, leaves: bool) {
        let (inbox, fence_args) = (self.inbox(), self.fence_args());
        self.send(Command::Release(Release {
            token,
            keep,
            leaves,
            revoked: false,
            inbox,
            fence_args,
        }));
    }

    /// Ends an attempt with an unknown outcome.
    fn abandon(&mut self) {
        self.release_by_script(self.token(), None, true);
        self.finish();
    }

    fn finish(&mut self) {
        self.phase = Phase::Idle;
        self.incoming.clear(); // nothing in it is for a later attempt
    }

    /// Replaces the connection. Replies and messages on the previous one are lost.
    fn reconnect(&mut self) {
        self.connection += 1;
    }

    /// Reconnects to the new master, because the demoted one has refused a command, and addresses the
    /// command to it.
    pub(crate) fn redirect(&mut self, command: &mut Command, epoch: u64) {
        self.reconnect();
        self.epoch = epoch;
        match command {
            Command::Acquire(request) => {
                request.inbox = request.inbox.map(|_| self.inbox());
                request.fence_args = self.fence_args();
            }
            Command::Release(release) => {
                (release.inbox, release.fence_args) = (self.inbox(), self.fence_args());
            }
            Command::TakeFree { .. } | Command::Unlock(_) | Command::Renew { .. } => {}
        }
    }

    /// Loses the connection.
    pub(crate) fn disconnect(&mut self, tick: u64, setup: &Setup) {
        self.incoming.clear();
        self.reconnect();
        match &mut self.phase {
            Phase::TakingFree { .. } | Phase::Requesting { .. } => self.end(tick, setup),
            Phase::Waiting(waiter) => {
                waiter.receive(waiter::Message::Disconnected, at(tick));
            }
            Phase::Holding(lease, grant) => {
                if grant.routine.take().is_some() {
                    lease.end_routine(Event::RenewalFailed, at(tick));
                }
                if lease.renewal_in_flight() {
                    lease.step(Event::RenewalFailed, at(tick));
                }
            }
            Phase::Idle | Phase::Crashed => {}
        }
    }
}
