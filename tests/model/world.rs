//! A few clients, and a server between them that does what the reference does.

mod fault;
mod rules;
mod state;

use std::time::Duration;

use stateright::{Model, Property};

use crate::bugs::Bug;
use crate::client::{Client, Phase, Setup, TICK};
use crate::reference::GRACE;
pub(crate) use fault::Fault;
use state::State;

/// How many commands a client has in flight at most.
const MAX_IN_FLIGHT: usize = 3;

#[derive(Debug, Clone)]
pub(crate) struct World {
    /// How often each client requests the lock.
    pub(crate) attempts: &'static [u8],
    /// How often a client that does not queue takes the lock.
    pub(crate) foreign: u8,
    pub(crate) setup: Setup,
    /// The last tick.
    pub(crate) horizon: u64,
    /// How many faults there may be, and which.
    pub(crate) faults: u8,
    pub(crate) kinds: &'static [Fault],
    /// Whether all commands, replies and messages arrive within a tick.
    pub(crate) prompt: bool,
    /// Whether the lock has been handed over for so long that clients that do not queue have a turn.
    pub(crate) turn_is_due: bool,
    /// For how many ticks no waiter may take a lock that is not in use.
    pub(crate) max_unused: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    Start(usize),
    /// A client does what is due.
    Act(usize),
    /// The timer of a client's watchdog ticks.
    Routine(usize),
    /// A holder passes the lock to the next `hot` call of its manager.
    PassOn(usize),
    /// A client releases the lock, or gives up.
    End(usize),
    /// The server executes the next command of a client.
    Execute(usize),
    /// A client reads the next reply or message.
    Read(usize),
    ForeignTake,
    ForeignRelease,
    Fault(Fault, usize),
}

impl Model for World {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self)]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let State { tick, ref clients, .. } = *state;
        let in_time = |client: &Client| client.stopped || !client.is_due(tick);
        if tick < self.horizon && clients.iter().all(in_time) && (!self.prompt || state.is_quiet())
        {
            steps.push(Step::Tick);
        }
        for (number, client) in clients.iter().enumerate() {
            let may_send = client.outgoing.len() < MAX_IN_FLIGHT;
            let may_start = client.attempts > 0 && self.is_next(number, clients);
            if client.phase == Phase::Idle && may_start && may_send {
                steps.push(Step::Start(number));
            }
            if client.is_due(tick) && may_send {
                steps.push(Step::Act(number));
            }
            if self.setup.has_routine && matches!(client.phase, Phase::Holding(..)) && may_send {
                steps.push(Step::Routine(number));
            }
            if self.setup.is_hot && matches!(client.phase, Phase::Holding(..)) {
                steps.push(Step::PassOn(number));
            }
            if client.is_running() && may_send {
                steps.push(Step::End(number));
            }
            if !client.outgoing.is_empty() {
                steps.push(Step::Execute(number));
            }
            if !client.incoming.is_empty() {
                steps.push(Step::Read(number));
            }
            if state.faults < self.faults {
                let kinds = self.kinds.iter().filter(|kind| state.can_suffer(**kind, number));
                steps.extend(kinds.map(|&kind| Step::Fault(kind, number)));
            }
        }
        if state.foreign.attempts > 0 && state.server.content.is_none() {
            steps.push(Step::ForeignTake);
        }
        if state.foreign.holds_until.is_some() {
            steps.push(Step::ForeignRelease);
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut state = state.clone();
        let State { tick, ref mut clients, .. } = state;
        match step {
            Step::Tick => state.pass(),
            Step::Start(number) => clients[number].start(tick, &self.setup),
            Step::Act(number) => clients[number].act(tick, &self.setup),
            Step::Routine(number) => clients[number].renew_routinely(tick, &self.setup),
            Step::PassOn(number) => clients[number].pass_on(tick, &self.setup),
            Step::End(number) => clients[number].end(tick, &self.setup),
            Step::Execute(number) => state.execute(number, self),
            Step::Read(number) => {
                let client = &mut clients[number];
                let held = matches!(client.phase, Phase::Holding(..));
                if let Some(incoming) = client.incoming.pop_front() {
                    client.read(&incoming, tick, &self.setup);
                }
                if !held {
                    state.check_fence(number);
                }
            }
            Step::ForeignTake => state.take_as_foreign(self),
            Step::ForeignRelease => state.release_as_foreign(),
            Step::Fault(fault, number) => state.suffer(fault, number, &self.setup),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        rules::properties()
    }
}

impl World {
    /// Clients with a lease of three ticks.
    pub(crate) fn new(attempts: &'static [u8], horizon: u64, faults: u8) -> Self {
        let setup = Setup {
            ttl: Duration::from_millis(150),
            renew: false,
            has_routine: false,
            is_hot: false,
            max_hold: None,
            wait: [None; 4],
            fenced: [false; 4],
            keep: None,
            has_inbox: true,
            trusts_messages: true,
            bug: None,
        };
        let (foreign, kinds) = (0, Fault::ALL);
        let (prompt, turn_is_due) = (false, false);
        // The poll interval of the last of so many waiters, which may have become the first.
        let max_unused = attempts.len() as u64 + 1;
        Self { attempts, foreign, setup, horizon, faults, kinds, prompt, turn_is_due, max_unused }
    }

    /// Whether a client may start. Clients that do the same start in the order of their numbers, because
    /// any other order only exchanges their names.
    fn is_next(&self, number: usize, clients: &[Client]) -> bool {
        let Some(previous) = number.checked_sub(1) else { return true };
        let Setup { wait, fenced, .. } = &self.setup;
        let [one, other] =
            [previous, number].map(|number| (self.attempts[number], wait[number], fenced[number]));
        one != other || clients[previous].attempts < self.attempts[previous]
    }

    /// The number of the client's place. The numbers of the scripts depend on the time, and would
    /// multiply the states.
    fn place_of(&self, client: &Client) -> u64 {
        if self.setup.has(Bug::PlaceIgnored) { 0 } else { client.place.into() }
    }

    /// How long an orphaned lock may exist.
    fn max_orphaned(&self) -> Duration {
        self.setup.ttl + Duration::from_millis(GRACE) + TICK
    }
}
