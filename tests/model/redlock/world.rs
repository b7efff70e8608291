//! Some clients, the servers that vote, and the messages between them, which arrive in any order, late or
//! never.

use std::collections::BTreeSet;

use lock_runtime::internals::quorum::{Action, Event, Round, quorum};
use stateright::{Model, Property};

const NODES: usize = 3;
/// What the servers have counted before: each its own locks.
const COUNTED: [u64; NODES] = [0, 2, 1];

/// Mistakes that the model has to find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A server confirms a fence for a client that does not hold its lock.
    OwnerUnseen,
    /// The fence exceeds only the number of the first grant.
    OneNumber,
    /// A late vote is confirmed, whatever its number is.
    LateNumber,
    /// One server is taken for two.
    TwoVotes,
    /// One vote less than a majority is enough.
    Half,
    /// All rounds of a client have the same token.
    SameToken,
    /// A refill takes the key even if it is not free.
    RefillOverwrites,
    /// A forced release leaves no mark for refills.
    NoMark,
}

#[derive(Debug, Clone)]
pub(crate) struct World {
    /// How often each client requests the lock.
    pub(crate) attempts: &'static [u8],
    /// Whether the first client needs no fence.
    pub(crate) unfenced: bool,
    /// Whether servers lose the lock at any time: their clocks jump.
    pub(crate) forget: bool,
    /// How often a server restarts without lock and counter, and votes on.
    pub(crate) restarts: u8,
    /// How often a server grants other locks, which share the counter.
    pub(crate) others: u8,
    /// How often a holder asks a server for a missing vote. It may ask any server at any time, which covers whatever
    /// the grant and the renewals have told it.
    pub(crate) refills: u8,
    /// Whether an operator releases the lock of the first client by force. That begins only when all requests for votes
    /// have arrived: the mark stops refills, but not a vote that is delayed until after the release.
    pub(crate) revokes: bool,
    pub(crate) bug: Option<Bug>,
}

/// One attempt of one client.
type Token = u8;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    nodes: [Node; NODES],
    clients: Vec<Client>,
    /// What is on its way.
    messages: BTreeSet<Message>,
    restarts: u8,
    others: u8,
    refills: u8,
    /// The token that the operator releases, once that has begun.
    revoked: Option<Token>,
    /// The fences of all grants.
    fences: BTreeSet<u64>,
    seen: Seen,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Node {
    holder: Option<Token>,
    counter: u64,
    /// The token whose forced release has arrived.
    revoked: Option<Token>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Client {
    attempts: u8,
    phase: Phase,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Phase {
    Idle,
    Voting {
        round: Round,
        /// The greatest fence that was granted before.
        before: Option<u64>,
        /// The first number that was granted, for `Bug::OneNumber`.
        first: Option<u64>,
        /// Whether a fence was chosen, for `Bug::LateNumber`.
        is_late: bool,
    },
    Holding,
}

/// Violations that a state does not show.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Seen {
    fence_twice: bool,
    fence_fell: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Message {
    node: usize,
    token: Token,
    what: Body,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Body {
    Take,
    Confirm(u64),
    Release,
    Refill,
    Revoke,
    Granted(u64),
    Confirmed,
    Lost,
}

impl Body {
    fn is_reply(self) -> bool {
        matches!(self, Self::Granted(_) | Self::Confirmed | Self::Lost)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Begin(usize),
    Arrive(Message),
    /// The timeout for replies has passed.
    Deadline(usize),
    Release(usize),
    Refill {
        client: usize,
        node: usize,
    },
    Revoke,
    Forget(usize),
    Restart(usize),
    OtherLock(usize),
}

impl Node {
    fn execute(&mut self, token: Token, what: Body, world: &World) -> Option<Body> {
        let bug = world.bug;
        let owned = self.holder == Some(token);
        match what {
            Body::Take if owned || self.holder.is_none() => {
                self.counter += u64::from(world.is_fenced(usize::from(token / 16)));
                self.holder = Some(token);
                Some(Body::Granted(self.counter))
            }
            Body::Confirm(fence) if owned || bug == Some(Bug::OwnerUnseen) => {
                self.counter = self.counter.max(fence);
                Some(Body::Confirmed)
            }
            Body::Release => {
                self.holder = self.holder.filter(|holder| *holder != token);
                None
            }
            Body::Revoke => {
                self.revoked = Some(token);
                self.execute(token, Body::Release, world)
            }
            Body::Refill => {
                let is_free = self.holder.is_none() || bug == Some(Bug::RefillOverwrites);
                let is_marked = self.revoked == Some(token) && bug != Some(Bug::NoMark);
                if is_free && !is_marked {
                    self.holder = Some(token);
                }
                None
            }
            _ => Some(Body::Lost),
        }
    }
}

impl World {
    pub(crate) fn new(attempts: &'static [u8]) -> Self {
        Self {
            attempts,
            unfenced: false,
            forget: false,
            restarts: 0,
            others: 0,
            refills: 0,
            revokes: false,
            bug: None,
        }
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn is_fenced(&self, client: usize) -> bool {
        !self.unfenced || client > 0
    }

    /// Each attempt has its own.
    fn token(&self, client: usize, attempts: u8) -> Token {
        let attempt = if self.has(Bug::SameToken) { 0 } else { attempts };
        u8::try_from(client).expect("there are few") * 16 + attempt
    }

    fn begin(&self, state: &mut State, client: usize) {
        let before = state.fences.last().copied();
        let requester = &mut state.clients[client];
        requester.attempts -= 1;
        let round = if self.is_fenced(client) { Round::new(NODES) } else { Round::unfenced(NODES) };
        requester.phase = Phase::Voting { round, before, first: None, is_late: false };
        let token = self.token(client, requester.attempts);
        state.send(token, Body::Take);
    }

    /// Releases the votes of a client on all servers.
    fn release(&self, state: &mut State, client: usize) {
        let token = self.token(client, state.clients[client].attempts);
        state.clients[client].phase = Phase::Idle;
        state.send(token, Body::Release);
    }

    fn arrive(&self, state: &mut State, message: Message) {
        let Message { node, token, what } = message;
        state.messages.remove(&message);
        if what.is_reply() {
            return self.receive_reply(state, message);
        }
        if let Some(what) = state.nodes[node].execute(token, what, self) {
            state.messages.insert(Message { node, token, what });
        }
    }

    fn receive_reply(&self, state: &mut State, Message { node, token, what }: Message) {
        let client = usize::from(token / 16);
        let event = match what {
            Body::Granted(number) => Event::Granted { node, number },
            Body::Confirmed => Event::Confirmed { node },
            _ => Event::Lost { node },
        };
        let Phase::Voting { first, is_late, .. } = &mut state.clients[client].phase else { return };
        if let Body::Granted(number) = what
            && self.has(Bug::OneNumber)
        {
            first.get_or_insert(number);
        }
        let event = match event {
            Event::Granted { node, .. } if self.has(Bug::LateNumber) && *is_late => {
                Event::Granted { node, number: 0 }
            }
            event => event,
        };
        self.step(state, client, event);
        let double = self.has(Bug::TwoVotes) && node == 0 || self.has(Bug::Half);
        if double {
            let node = (node + 1) % NODES;
            match event {
                Event::Granted { number, .. } => {
                    self.step(state, client, Event::Granted { node, number });
                }
                Event::Confirmed { .. } => self.step(state, client, Event::Confirmed { node }),
                _ => {}
            }
        }
    }

    fn step(&self, state: &mut State, client: usize, event: Event) {
        let Phase::Voting { round, before, first, is_late } = &mut state.clients[client].phase
        else {
            return;
        };
        let (before, first) = (*before, *first);
        let actions = round.step(event);
        *is_late |= self.has(Bug::LateNumber) && !actions.is_empty();
        let chosen = |fence| match first {
            Some(first) if self.has(Bug::OneNumber) => first + 1,
            _ => fence,
        };
        for action in actions {
            match action {
                Action::Confirm { node, fence } => {
                    let token = self.token(client, state.clients[client].attempts);
                    let what = Body::Confirm(chosen(fence));
                    state.messages.insert(Message { node, token, what });
                }
                Action::Win { fence } => {
                    if let Some(fence) = fence.map(chosen) {
                        state.seen.fence_twice |= !state.fences.insert(fence);
                        state.seen.fence_fell |= Some(fence) <= before;
                    }
                    state.clients[client].phase = Phase::Holding;
                }
                Action::Lose => self.release(state, client),
            }
        }
    }

    /// Leaves out what will never change anything.
    fn tidy(&self, state: &mut State) {
        if self.has(Bug::SameToken) {
            // Any message may change something. Without the third server, a search still ends soon.
            state.messages.retain(|message| message.node < 2);
            return;
        }
        let current = |token: Token| {
            let client = &state.clients[usize::from(token / 16)];
            let is_last = self.token(usize::from(token / 16), client.attempts) == token;
            is_last && matches!(client.phase, Phase::Voting { .. })
        };
        let messages = &state.messages;
        let may_hold = |node: usize, token: Token| {
            let is_sent = |what| messages.contains(&Message { node, token, what });
            state.nodes[node].holder == Some(token) || is_sent(Body::Take) || is_sent(Body::Refill)
        };
        let matters = |message: &&Message| match message.what {
            Body::Take | Body::Refill | Body::Revoke => true,
            Body::Confirm(_) if self.has(Bug::OwnerUnseen) => true,
            Body::Release => may_hold(message.node, message.token),
            Body::Confirm(_) => current(message.token) || may_hold(message.node, message.token),
            _ => current(message.token),
        };
        state.messages = messages.iter().filter(matters).copied().collect();
    }
}

impl State {
    fn is_majority(&self, is_so: impl Fn(&Node) -> bool) -> bool {
        self.nodes.iter().filter(|node| is_so(node)).count() >= quorum(NODES)
    }

    /// Sends the same to all servers.
    fn send(&mut self, token: Token, what: Body) {
        self.messages.extend((0..NODES).map(|node| Message { node, token, what }));
    }
}

impl Model for World {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let client = |&attempts| Client { attempts, phase: Phase::Idle };
        vec![State {
            nodes: COUNTED.map(|counter| Node { holder: None, counter, revoked: None }),
            clients: self.attempts.iter().map(client).collect(),
            messages: BTreeSet::new(),
            restarts: self.restarts,
            others: self.others,
            refills: self.refills,
            revoked: None,
            fences: BTreeSet::new(),
            seen: Seen::default(),
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (number, client) in state.clients.iter().enumerate() {
            match client.phase {
                Phase::Idle if client.attempts > 0 => steps.push(Step::Begin(number)),
                Phase::Idle => {}
                Phase::Voting { .. } => steps.push(Step::Deadline(number)),
                Phase::Holding => {
                    steps.push(Step::Release(number));
                    if state.refills > 0 {
                        steps.extend((0..NODES).map(|node| Step::Refill { client: number, node }));
                    }
                    let is_settled = || state.messages.iter().all(|it| it.what != Body::Take);
                    if self.revokes && number == 0 && state.revoked.is_none() && is_settled() {
                        steps.push(Step::Revoke);
                    }
                }
            }
        }
        steps.extend(state.messages.iter().copied().map(Step::Arrive));
        for (number, node) in state.nodes.iter().enumerate() {
            if self.forget && node.holder.is_some() {
                steps.push(Step::Forget(number));
            }
            if state.restarts > 0 {
                steps.push(Step::Restart(number));
            }
            if state.others > 0 {
                steps.push(Step::OtherLock(number));
            }
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Begin(client) => self.begin(&mut state, client),
            Step::Arrive(message) => self.arrive(&mut state, message),
            Step::Deadline(client) => self.step(&mut state, client, Event::Deadline),
            Step::Release(client) => self.release(&mut state, client),
            Step::Refill { client, node } => {
                state.refills -= 1;
                let token = self.token(client, state.clients[client].attempts);
                state.messages.insert(Message { node, token, what: Body::Refill });
            }
            Step::Revoke => {
                let token = self.token(0, state.clients[0].attempts);
                state.revoked = Some(token);
                state.send(token, Body::Revoke);
            }
            Step::Forget(node) => state.nodes[node].holder = None,
            Step::Restart(node) => {
                state.restarts -= 1;
                state.nodes[node] = Node { holder: None, counter: 0, revoked: None };
            }
            Step::OtherLock(node) => {
                state.others -= 1;
                state.nodes[node].counter += 1;
            }
        }
        self.tidy(&mut state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("one holder", |world: &World, state: &State| {
                let holders = state.clients.iter().filter(|client| client.phase == Phase::Holding);
                world.forget || state.revoked.is_some() || holders.count() <= 1
            }),
            Property::always("a holder keeps its majority", |world: &World, state: &State| {
                let is_disturbed = world.forget || world.restarts > 0 || state.revoked.is_some();
                let keeps = |(number, client): (usize, &Client)| {
                    let token = world.token(number, client.attempts);
                    client.phase != Phase::Holding
                        || state.is_majority(|it| it.holder == Some(token))
                };
                is_disturbed || state.clients.iter().enumerate().all(keeps)
            }),
            // A renewal needs a majority, so the holder then learns of its loss.
            Property::always("a forced release ends the lock", |_, state: &State| {
                let Some(token) = state.revoked else { return true };
                !state.is_majority(|node| node.revoked == Some(token))
                    || !state.is_majority(|node| node.holder == Some(token))
            }),
            Property::always("fences differ", |_, state: &State| !state.seen.fence_twice),
            Property::always("fences grow", |_, state: &State| !state.seen.fence_fell),
            Property::sometimes("several requests are granted", |world, state: &State| {
                state.fences.len() == world.attempts.len() - usize::from(world.unfenced)
            }),
        ]
    }
}
