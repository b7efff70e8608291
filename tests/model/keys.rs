//! Several keys on any store with a queue: three clients whose carts overlap, and which call again and again.
//!
//! A call tries all keys together, or goes in order from the start, as older processes do. A reply may be lost, a
//! release may fail, and a call may give up while it waits. To the others, a call that starts over after a loss looks
//! like one that gives up and calls again.
//!
//! Starvation means waiting for ever, which no single state shows. So the model checks three properties that together
//! rule it out: some call can always go on, a waiter waits only for calls that queued before it, and a call needs a
//! limited number of requests.

use stateright::{Model, Property};

use crate::search::{assert_breaks, check};

const ALL_KEYS: &str = "a body runs only while its call holds all of its keys";
const NO_DEADLOCK: &str = "the calls under way never all wait for each other";
const NOT_PASSED: &str = "while a call waits for a key, each other client gets it at most once";
const FEW_REQUESTS: &str = "a call asks at most twice for each key";

const KEYS: usize = 3;
const CARTS: [&[usize]; 3] = [&[0, 1, 2], &[0, 2], &[1, 2]];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mistake {
    KeepsLaterKeys,
    WaitsBeforeTriesEnd,
    TryPassesWaiters,
    TriesAgainInsteadOfWaiting,
    TakesLostReplyForGrant,
}

struct World(Option<Mistake>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
enum Phase {
    #[default]
    Idle,
    Tries,
    ReleasesLaterKeys,
    InOrder,
    Waits(usize),
    Runs,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
struct Call {
    phase: Phase,
    /// The keys whose tries have not reached the store yet.
    untried: [bool; KEYS],
    /// The keys for which the call has a guard.
    has: [bool; KEYS],
    requests: [u8; KEYS],
    /// How often another client was granted the key for which this call waits.
    passed: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Hash)]
enum Holder {
    Call(usize),
    /// A token that its call has given up. The watchdog releases it, or its lease ends.
    Abandoned,
}

#[derive(Debug, Clone, Default, PartialEq, Hash)]
struct Lock {
    holder: Option<Holder>,
    queue: Vec<usize>,
}

#[derive(Debug, Clone, Default, PartialEq, Hash)]
struct State {
    calls: [Call; CARTS.len()],
    locks: [Lock; KEYS],
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    Begin { call: usize, tries: bool },
    Try { call: usize, key: usize, loses_reply: bool },
    GoOn(usize),
    GiveUp(usize),
    CleanUp(usize),
}

impl State {
    fn grant(&mut self, key: usize, holder: Holder) {
        self.locks[key].holder = Some(holder);
        for &waiter in &self.locks[key].queue {
            self.calls[waiter].passed += 1;
        }
    }

    /// Drops a guard. The key becomes free in a later step, so this covers a release that fails at first.
    fn release(&mut self, call: usize, key: usize) {
        self.calls[call].has[key] = false;
        if self.locks[key].holder == Some(Holder::Call(call)) {
            self.locks[key].holder = Some(Holder::Abandoned);
        }
    }

    fn end(&mut self, call: usize) {
        for key in 0..KEYS {
            self.release(call, key);
            self.locks[key].queue.retain(|&waiter| waiter != call);
        }
        self.calls[call] = Call::default();
    }

    fn first_missing(&self, call: usize) -> Option<usize> {
        CARTS[call].iter().copied().find(|&key| !self.calls[call].has[key])
    }

    fn start_tries(&mut self, call: usize) {
        self.calls[call].phase = Phase::Tries;
        self.calls[call].untried = std::array::from_fn(|key| CARTS[call].contains(&key));
    }

    /// Whether a call waits for a key that another call holds.
    fn is_blocked(&self, call: &Call) -> bool {
        matches!(call.phase, Phase::Waits(key) if matches!(self.locks[key].holder, Some(Holder::Call(_))))
    }
}

impl World {
    fn has(&self, mistake: Mistake) -> bool {
        self.0 == Some(mistake)
    }

    fn try_key(&self, state: &mut State, call: usize, key: usize, loses_reply: bool) {
        state.calls[call].untried[key] = false;
        state.calls[call].requests[key] += 1;
        let Lock { holder, queue } = &state.locks[key];
        if holder.is_none() && (queue.is_empty() || self.has(Mistake::TryPassesWaiters)) {
            state.grant(key, if loses_reply { Holder::Abandoned } else { Holder::Call(call) });
            state.calls[call].has[key] = !loses_reply;
        }
        state.calls[call].has[key] |= loses_reply && self.has(Mistake::TakesLostReplyForGrant);
    }

    /// Takes the next step of a call, unless it has to wait.
    fn go_on(&self, state: &mut State, call: usize) -> Option<()> {
        let Call { phase, untried, .. } = state.calls[call];
        let missing = state.first_missing(call);
        match (phase, missing) {
            (Phase::Idle, _) => return None,
            (Phase::Tries, _) => {
                let is_decided = missing.is_some_and(|key| !untried[key]);
                if untried.contains(&true)
                    && !(is_decided && self.has(Mistake::WaitsBeforeTriesEnd))
                {
                    return None;
                }
                state.calls[call].phase = Phase::ReleasesLaterKeys;
            }
            (Phase::ReleasesLaterKeys, Some(_))
                if self.has(Mistake::TriesAgainInsteadOfWaiting) =>
            {
                (0..KEYS).for_each(|key| state.release(call, key));
                state.start_tries(call);
            }
            (Phase::ReleasesLaterKeys, _) => {
                let gap = missing.filter(|_| !self.has(Mistake::KeepsLaterKeys)).unwrap_or(KEYS);
                (gap..KEYS).for_each(|key| state.release(call, key));
                state.calls[call].phase = Phase::InOrder;
            }
            (Phase::InOrder, None) => state.calls[call].phase = Phase::Runs,
            (Phase::InOrder, Some(key)) => {
                state.locks[key].queue.push(call);
                state.calls[call].requests[key] += 1;
                state.calls[call].phase = Phase::Waits(key);
            }
            (Phase::Waits(key), _) => {
                if state.locks[key].holder.is_some() || state.locks[key].queue[0] != call {
                    return None;
                }
                state.locks[key].queue.remove(0);
                state.grant(key, Holder::Call(call));
                let call = &mut state.calls[call];
                (call.has[key], call.passed, call.phase) = (true, 0, Phase::InOrder);
            }
            (Phase::Runs, _) => state.end(call),
        }
        Some(())
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (call, Call { phase, untried, .. }) in state.calls.iter().enumerate() {
            match phase {
                Phase::Idle => {
                    actions.extend([false, true].map(|tries| Action::Begin { call, tries }));
                }
                Phase::Waits(_) => actions.extend([Action::GoOn(call), Action::GiveUp(call)]),
                _ => actions.push(Action::GoOn(call)),
            }
            for key in (0..KEYS).filter(|&key| untried[key]) {
                actions.extend([false, true].map(|loses_reply| Action::Try {
                    call,
                    key,
                    loses_reply,
                }));
            }
        }
        let is_abandoned = |&key: &usize| state.locks[key].holder == Some(Holder::Abandoned);
        actions.extend((0..KEYS).filter(is_abandoned).map(Action::CleanUp));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Begin { call, tries: true } => state.start_tries(call),
            Action::Begin { call, tries: false } => state.calls[call].phase = Phase::InOrder,
            Action::Try { call, key, loses_reply } => {
                self.try_key(&mut state, call, key, loses_reply);
            }
            Action::GoOn(call) => self.go_on(&mut state, call)?,
            Action::GiveUp(call) => state.end(call),
            Action::CleanUp(key) => state.locks[key].holder = None,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ALL_KEYS, |_, state: &State| {
                let holds = |call, key: usize| state.locks[key].holder == Some(Holder::Call(call));
                let mut running =
                    (0..CARTS.len()).filter(|&call| state.calls[call].phase == Phase::Runs);
                running.all(|call| CARTS[call].iter().all(|&key| holds(call, key)))
            }),
            // A client may stay idle, so this also finds a deadlock of only two calls.
            Property::always(NO_DEADLOCK, |_, state: &State| {
                let mut under_way =
                    state.calls.iter().filter(|call| call.phase != Phase::Idle).peekable();
                under_way.peek().is_none() || under_way.any(|call| !state.is_blocked(call))
            }),
            Property::always(NOT_PASSED, |_, state: &State| {
                state.calls.iter().all(|call| call.passed < CARTS.len())
            }),
            Property::always(FEW_REQUESTS, |_, state: &State| {
                state.calls.iter().flat_map(|call| call.requests).all(|requests| requests <= 2)
            }),
            Property::sometimes("a body runs after a try that missed", |_, state: &State| {
                state
                    .calls
                    .iter()
                    .any(|call| call.phase == Phase::Runs && call.requests == [1, 2, 2])
            }),
        ]
    }
}

#[test]
fn keeps_the_promises() {
    check(World(None));
}

#[test]
fn finds_each_mistake() {
    for (promise, mistake) in [
        (NO_DEADLOCK, Mistake::KeepsLaterKeys),
        (NO_DEADLOCK, Mistake::WaitsBeforeTriesEnd),
        (NOT_PASSED, Mistake::TryPassesWaiters),
        (FEW_REQUESTS, Mistake::TriesAgainInsteadOfWaiting),
        (ALL_KEYS, Mistake::TakesLostReplyForGrant),
    ] {
        assert_breaks(promise, World(Some(mistake)));
    }
}
