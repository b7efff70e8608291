//! [`Line`]: which of the `hot` calls for one key acts next. It reads no clock and does no I/O, so the model checker in
//! `tests/model` runs this very code.
//!
//! The first call of the line asks the store. When it is granted the lock, the calls that are lined up at that moment
//! form a *run*: each passes the lock to the next, without a request. Later calls wait for the next grant, and a run
//! lasts at most [`MAX_RUN`], or the other processes would never get the lock in a rush.
//!
//! A call that asks may end before its grant, because its `wait` is over or its caller is gone. It takes its position
//! in the store's queue with it. In a line that is as old as the `wait`, each next call would do the same after a
//! moment, and the process would never reach the front. So the line then gets a *placeholder*: a request without a body
//! or a deadline, which waits in the store for as long as the line has calls, and passes its grant to the first of
//! them. A line begins without one, because the placeholder runs on another thread, which would slow down each run.
//!
//! An application may keep a call's future without polling it. Two rules keep such a call from blocking the line:
//!
//! - Each waiting call checks in regularly. A call that has not done so for [`MAX_UNPOLLED`] is skipped until it does.
//! - When the time of a run is over, the next call asks the store, whether or not the run's holder has finished. It
//!   then waits in the store's queue like any other call.

#![allow(unreachable_pub, clippy::must_use_candidate, reason = "public for the model only")]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// For how long after a grant the lock is passed on. Each process that is ahead in the store's queue can delay a waiter
/// by this long, so it is short. It is still many round trips, so that most calls of a rush need no request.
pub const MAX_RUN: Duration = Duration::from_millis(50);
/// How often a call checks in while it waits. Each check-in wakes its task, and a line may have thousands of calls.
pub const CHECK_IN: Duration = Duration::from_millis(250);
/// After how long without a check-in a call is skipped. This is several check-ins, so that a call on a busy runtime
/// does not lose its turn because one of them is late.
pub const MAX_UNPOLLED: Duration = Duration::from_secs(1);

/// The number of a call, in order of arrival.
pub type Ticket = u64;

/// The calls of one manager for one key. `G` is the grant that they pass on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Line<G> {
    /// The calls that wait, here or in the store.
    calls: BTreeMap<Ticket, Call>,
    run: Option<Run<G>>,
    placeholder: Placeholder,
    next_ticket: Ticket,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Placeholder {
    /// The first call asks the store.
    Unneeded,
    /// A call has given up the position of the line, so the next one starts a placeholder.
    Needed,
    Asking(Ticket),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Call {
    ttl: Duration,
    polled: Instant,
    /// Whether it asks the store. It then cannot be passed the lock, because its own request may be granted too.
    is_asking: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Run<G> {
    holder: Ticket,
    /// The grant, from when it is passed to the holder until the holder takes it.
    passed: Option<G>,
    /// The first ticket that has arrived after the grant.
    end: Ticket,
    until: Instant,
    ttl: Duration,
}

/// What a call does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step<G> {
    /// Wait until it is woken, or until its next check-in.
    Wait,
    /// Ask the store.
    Ask,
    /// Start a placeholder under this ticket. Then check in again.
    StartPlaceholder(Ticket),
    /// Hold the lock under this grant.
    Take(G),
    /// Release this grant, which was passed to a call that is not polled. Then check in again.
    Release(G),
}

impl<G> Default for Line<G> {
    fn default() -> Self {
        Self {
            calls: BTreeMap::new(),
            run: None,
            placeholder: Placeholder::Unneeded,
            next_ticket: 0,
        }
    }
}

impl<G> Line<G> {
    /// Returns the ticket of a new call. The call is not in the line until it calls [`check_in`](Self::check_in).
    pub fn draw_ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        self.next_ticket - 1
    }

    /// Records that a waiting call is polled, and returns what it does next.
    pub fn check_in(&mut self, ticket: Ticket, ttl: Duration, now: Instant) -> Step<G> {
        if let Some(grant) = self.run_of(ticket).and_then(|run| run.passed.take()) {
            return Step::Take(grant);
        }
        // A call that was skipped gets its old position back.
        self.calls.insert(ticket, Call { ttl, polled: now, is_asking: false });
        if let Some(grant) = self.run.take_if(|run| now >= run.until).and_then(|run| run.passed) {
            return Step::Release(grant);
        }
        if self.next_to_ask(now) != Some(ticket) {
            return Step::Wait;
        }
        if self.placeholder == Placeholder::Needed {
            let placeholder = self.draw_ticket();
            self.placeholder = Placeholder::Asking(placeholder);
            return Step::StartPlaceholder(placeholder);
        }
        self.note_asking(ticket, ttl, now);
        Step::Ask
    }

    /// Records that a call is polled while it asks the store.
    pub fn note_asking(&mut self, ticket: Ticket, ttl: Duration, now: Instant) {
        self.calls.insert(ticket, Call { ttl, polled: now, is_asking: true });
    }

    /// Begins a run, because the store has granted the lock to a call or the placeholder. Returns a grant that an
    /// earlier run has passed on, and that now has to be released.
    pub fn begin_run(&mut self, holder: Ticket, ttl: Duration, now: Instant) -> Option<G> {
        self.calls.remove(&holder);
        if [Placeholder::Needed, Placeholder::Asking(holder)].contains(&self.placeholder) {
            self.placeholder = Placeholder::Unneeded;
        }
        let until = now + MAX_RUN;
        self.run.replace(Run { holder, passed: None, end: self.next_ticket, until, ttl })?.passed
    }

    /// Passes the grant of a holder that has finished to the next call of its run. Returns `false` if the run is over,
    /// and the holder has to release the lock.
    pub fn pass_on(&mut self, holder: Ticket, grant: G, now: Instant) -> bool {
        let Some((next, call)) = self.first(now) else { return false };
        let Some(run) = self.run_of(holder) else { return false };
        // A call with a longer ttl would count on more time than the store has granted.
        if next >= run.end || now >= run.until || call.is_asking || call.ttl != run.ttl {
            return false;
        }
        run.holder = next;
        run.passed = Some(grant);
        self.calls.remove(&next);
        true
    }

    /// Removes a call or the placeholder, and ends the run if that is its holder. Returns a grant that was passed to
    /// the call, and now has to be released.
    pub fn leave(&mut self, ticket: Ticket) -> Option<G> {
        let was_asking = self.calls.remove(&ticket).is_some_and(|call| call.is_asking);
        self.placeholder = match self.placeholder {
            // The placeholder has failed, or is no longer needed. The next call asks by itself, and so gets the error
            // too.
            Placeholder::Asking(placeholder) if placeholder == ticket => Placeholder::Unneeded,
            Placeholder::Unneeded | Placeholder::Needed if self.calls.is_empty() => {
                Placeholder::Unneeded
            }
            Placeholder::Unneeded if was_asking => Placeholder::Needed,
            unchanged => unchanged,
        };
        self.run.take_if(|run| run.holder == ticket)?.passed
    }

    /// Returns the placeholder if it has to leave the store's queue, because no call waits.
    pub fn idle_placeholder(&self) -> Option<Ticket> {
        if let Placeholder::Asking(placeholder) = self.placeholder {
            self.calls.is_empty().then_some(placeholder)
        } else {
            None
        }
    }

    /// Returns the call that has to be woken, because it has something to do.
    pub fn next_to_wake(&mut self, now: Instant) -> Option<Ticket> {
        match &self.run {
            Some(run) => run.passed.is_some().then_some(run.holder),
            None => self.next_to_ask(now),
        }
    }

    fn next_to_ask(&mut self, now: Instant) -> Option<Ticket> {
        let (first, call) = self.first(now)?;
        let is_asking = call.is_asking || matches!(self.placeholder, Placeholder::Asking(_));
        (self.run.is_none() && !is_asking).then_some(first)
    }

    /// Returns the first call that is polled, and removes those before it.
    fn first(&mut self, now: Instant) -> Option<(Ticket, Call)> {
        loop {
            let first = self.calls.first_entry()?;
            if now < first.get().polled + MAX_UNPOLLED {
                return Some((*first.key(), *first.get()));
            }
            first.remove();
        }
    }

    fn run_of(&mut self, holder: Ticket) -> Option<&mut Run<G>> {
        self.run.as_mut().filter(|run| run.holder == holder)
    }
}
