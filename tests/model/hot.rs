//! `hot` on any store with a queue: three calls of one manager share the runtime's own [`Line`], beside a plain call of
//! another process.
//!
//! When a call that asks is dropped, the line gets a placeholder, which acts at any time.
//!
//! A call may be dropped at any step, and may go without a poll for any time. Leases do not expire here, so a lock
//! that nothing releases stays taken, and shows as a leak.

use std::time::{Duration, Instant};

use lock_runtime::internals::hot::{Line, MAX_RUN, MAX_UNPOLLED, Step, Ticket};
use stateright::{Model, Property};

use crate::search::{assert_breaks, check};

const EXCLUSION: &str = "a body runs alone, under the token that the store holds";
const NO_LEAK: &str = "the lock is free when all calls have ended";
const SHORT_RUNS: &str =
    "the lock is passed on only in time, and to calls that waited at the grant";
const NOT_BLOCKED: &str =
    "a call that is polled gets to ask the store or has a placeholder, whatever the others do";

const CALLS: usize = 3;
/// The number of the plain call.
const PLAIN: usize = CALLS;
const TTL: Duration = Duration::from_secs(30);
/// How often the clock jumps.
const JUMPS: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mistake {
    ReleasesAfterPassingOn,
    ForgetsAPassedGrant,
    BeginsARunWhenPassedTheLock,
    ChecksInForOthers,
    PlaceholderKeepsItsGrant,
}

struct World {
    start: Instant,
    mistake: Option<Mistake>,
}

/// The number of the call that has asked the store. Those of placeholders are greater than that of the plain call.
type Token = usize;

#[derive(Debug, Clone, Copy, PartialEq, Hash)]
enum Phase {
    New,
    InLine,
    Asks,
    Runs(Token),
    Ended,
}

#[derive(Debug, Clone, PartialEq, Hash)]
struct State {
    line: Line<Token>,
    now: Instant,
    jumps: u8,
    /// The `hot` calls arrive in order.
    calls: [Phase; CALLS + 1],
    tickets: [Ticket; CALLS + 1],
    /// The placeholder that waits in the store.
    placeholder: Option<(Ticket, Token)>,
    /// The store's holder, and then its waiters.
    store: Vec<Token>,
    /// The tokens that the watchdog has yet to release.
    releases: Vec<Token>,
    /// When the last grant to a `hot` call came, and which calls had arrived by then.
    granted: (Instant, [bool; CALLS]),
    is_run_too_long: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Action {
    Poll(usize),
    Drop(usize),
    PollPlaceholder,
    Release(Token),
    Jump(Duration),
}

impl World {
    fn poll(&self, state: &mut State, call: usize) {
        let ticket = state.tickets[call];
        match state.calls[call] {
            Phase::New if call == PLAIN => state.ask(call),
            Phase::New => {
                state.tickets[call] = state.line.draw_ticket();
                state.calls[call] = Phase::InLine;
                self.poll(state, call);
            }
            Phase::InLine => match state.line.check_in(ticket, TTL, state.now) {
                Step::Wait => {}
                Step::Ask => state.ask(call),
                Step::StartPlaceholder(ticket) => {
                    let token = PLAIN + usize::try_from(ticket).unwrap();
                    assert_eq!(state.placeholder.replace((ticket, token)), None);
                    state.store.push(token);
                }
                Step::Release(token) => state.releases.push(token),
                Step::Take(token) => {
                    state.calls[call] = Phase::Runs(token);
                    state.is_run_too_long |= !state.granted.1[call];
                    if self.mistake == Some(Mistake::BeginsARunWhenPassedTheLock) {
                        state.line.begin_run(ticket, TTL, state.now);
                    }
                }
            },
            Phase::Asks if state.store[0] == call => {
                state.calls[call] = Phase::Runs(call);
                if call != PLAIN {
                    state.begin_run(ticket);
                }
            }
            Phase::Asks if call != PLAIN => state.line.note_asking(ticket, TTL, state.now),
            Phase::Runs(token) => {
                let is_passed = call != PLAIN && state.line.pass_on(ticket, token, state.now);
                state.is_run_too_long |= is_passed && state.now >= state.granted.0 + MAX_RUN;
                if !is_passed || self.mistake == Some(Mistake::ReleasesAfterPassingOn) {
                    state.releases.push(token);
                }
                self.end(state, call);
            }
            Phase::Asks | Phase::Ended => {}
        }
    }

    fn poll_placeholder(&self, state: &mut State) -> Option<()> {
        let (ticket, token) = state.placeholder.take()?;
        let is_passed = if state.line.idle_placeholder() == Some(ticket) {
            false
        } else if state.store[0] == token {
            state.begin_run(ticket);
            state.line.pass_on(ticket, token, state.now)
        } else {
            return None;
        };
        if !is_passed && self.mistake != Some(Mistake::PlaceholderKeepsItsGrant) {
            state.releases.push(token);
        }
        state.releases.extend(state.line.leave(ticket));
        Some(())
    }

    fn end(&self, state: &mut State, call: usize) {
        state.calls[call] = Phase::Ended;
        let passed = (call != PLAIN).then(|| state.line.leave(state.tickets[call])).flatten();
        if self.mistake != Some(Mistake::ForgetsAPassedGrant) {
            state.releases.extend(passed);
        }
    }

    /// Whether a call in the line gets any further if it alone is polled from now on.
    fn gets_further(&self, state: &State, call: usize) -> bool {
        let mut state = state.clone();
        state.now += MAX_UNPOLLED;
        if self.mistake == Some(Mistake::ChecksInForOthers) && call > 0 {
            state.line.note_asking(0, TTL, state.now);
        }
        // The first poll may only take a grant back from another call.
        self.poll(&mut state, call);
        if state.calls[call] == Phase::InLine {
            self.poll(&mut state, call);
        }
        state.calls[call] != Phase::InLine || state.placeholder.is_some()
    }
}

impl State {
    fn ask(&mut self, call: usize) {
        self.calls[call] = Phase::Asks;
        self.store.push(call);
    }

    fn begin_run(&mut self, holder: Ticket) {
        self.releases.extend(self.line.begin_run(holder, TTL, self.now));
        self.granted = (self.now, [0, 1, 2].map(|it| self.calls[it] != Phase::New));
    }

    fn running(&self) -> Vec<Token> {
        let token = |phase| if let Phase::Runs(token) = phase { Some(token) } else { None };
        self.calls.into_iter().filter_map(token).collect()
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            line: Line::default(),
            now: self.start,
            jumps: 0,
            calls: [Phase::New; CALLS + 1],
            tickets: [0; CALLS + 1],
            placeholder: None,
            store: Vec::new(),
            releases: Vec::new(),
            granted: (self.start, [false; CALLS]),
            is_run_too_long: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (call, phase) in state.calls.into_iter().enumerate() {
            match phase {
                Phase::New if call % PLAIN != 0 && state.calls[call - 1] == Phase::New => {}
                Phase::New => actions.push(Action::Poll(call)),
                Phase::Ended => {}
                _ => actions.extend([Action::Poll(call), Action::Drop(call)]),
            }
        }
        actions.extend(state.placeholder.map(|_| Action::PollPlaceholder));
        actions.extend(state.releases.iter().copied().map(Action::Release));
        if state.jumps < JUMPS {
            actions.extend([MAX_RUN, MAX_UNPOLLED].map(Action::Jump));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Poll(call) => self.poll(&mut state, call),
            Action::Drop(call) => {
                match state.calls[call] {
                    Phase::Asks => state.releases.push(call),
                    Phase::Runs(token) => state.releases.push(token),
                    _ => {}
                }
                self.end(&mut state, call);
            }
            Action::PollPlaceholder => self.poll_placeholder(&mut state)?,
            Action::Release(token) => {
                state.releases.retain(|other| *other != token);
                state.store.retain(|other| *other != token);
            }
            Action::Jump(time) => {
                state.now += time;
                state.jumps += 1;
            }
        }
        state.releases.sort_unstable();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(EXCLUSION, |_, state: &State| match state.running()[..] {
                [] => true,
                [token] => state.store.first() == Some(&token),
                _ => false,
            }),
            Property::always(NO_LEAK, |_, state: &State| {
                let is_over = state.calls == [Phase::Ended; CALLS + 1] && state.releases.is_empty();
                let ends_placeholder = |(ticket, _)| state.line.idle_placeholder() == Some(ticket);
                !is_over
                    || state.store.is_empty()
                    || state.placeholder.is_some_and(ends_placeholder)
            }),
            Property::always(SHORT_RUNS, |_, state: &State| !state.is_run_too_long),
            Property::always(NOT_BLOCKED, |world: &Self, state: &State| {
                let waits = |call: &usize| state.calls[*call] == Phase::InLine;
                (0..CALLS).filter(waits).all(|call| world.gets_further(state, call))
            }),
            Property::sometimes(
                "a call runs under the grant of a placeholder",
                |_, state: &State| state.running().iter().any(|token| *token > PLAIN),
            ),
            Property::sometimes("all calls run under one grant", |_, state: &State| {
                state.calls[CALLS - 1] == Phase::Runs(0)
            }),
        ]
    }
}

#[test]
fn keeps_the_promises() {
    check(World { start: Instant::now(), mistake: None });
}

#[test]
fn finds_each_mistake() {
    for (promise, mistake) in [
        (EXCLUSION, Mistake::ReleasesAfterPassingOn),
        (NO_LEAK, Mistake::ForgetsAPassedGrant),
        (NO_LEAK, Mistake::PlaceholderKeepsItsGrant),
        (SHORT_RUNS, Mistake::BeginsARunWhenPassedTheLock),
        (NOT_BLOCKED, Mistake::ChecksInForOthers),
    ] {
        assert_breaks(promise, World { start: Instant::now(), mistake: Some(mistake) });
    }
}
