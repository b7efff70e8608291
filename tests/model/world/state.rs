//! [`State`]: the server, its clients, and what is in flight between them.

use std::collections::BTreeSet;

use super::World;
use super::rules::{Execution, Rule};
use crate::bugs::{self, Bug};
use crate::client::{Client, Command, Incoming, Outcome, Outgoing, Phase, TICK_MS, What};
use crate::reference::{Content, Message, Reply, Sent, Server, Token, Turns};

/// How much time of the server passes in a tick: its clock runs 1 % fast.
const SERVER_TICK_US: u64 = 50_500;
/// The time of the server at the first tick.
const START_US: u64 = 1_000_000_000;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(super) tick: u64,
    pub(super) server: Server,
    pub(super) clients: Vec<Client>,
    pub(super) foreign: Foreign,
    /// The number of faults.
    pub(super) faults: u8,
    /// How often the server has lost its data.
    pub(super) flushes: u8,
    /// The greatest fence that a holder has had.
    fence: u64,
    /// For how many ticks the lock was not in use while clients waited and nothing was in flight.
    pub(super) unused: u64,
    /// For how many ticks the key has held a token that no client uses.
    pub(super) orphaned: u32,
    pub(super) broken: BTreeSet<Rule>,
}

/// A client that does not queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Foreign {
    pub(super) attempts: u8,
    /// The tick at which its lock expires.
    pub(super) holds_until: Option<u64>,
}

impl State {
    pub(super) fn new(world: &World) -> Self {
        let attempts = (0..).zip(world.attempts);
        let mut state = Self {
            tick: 0,
            server: Server::default(),
            clients: attempts.map(|(name, &count)| Client::new(name, count)).collect(),
            foreign: Foreign { attempts: world.foreign, holds_until: None },
            faults: 0,
            flushes: 0,
            fence: 0,
            unused: 0,
            orphaned: 0,
            broken: BTreeSet::new(),
        };
        state.set_clock();
        if world.turn_is_due {
            state.server.turns.since = Some(state.server.now_us / 1_000 - 6_000);
            state.server.keep_queue();
        }
        state
    }

    /// Whether no client uses the token, and no command in flight does.
    pub(super) fn is_orphan(&self, token: Token) -> bool {
        let sends = |client: &Client| {
            client.outgoing.iter().any(|outgoing| outgoing.command.token() == token)
        };
        !self.clients[Client::of(token)].uses(token) && !self.clients.iter().any(sends)
    }

    pub(super) fn has_orphaned_lock(&self) -> bool {
        let word = self.server.word().filter(|word| !word.kept);
        word.is_some_and(|word| self.is_orphan(word.token))
    }

    /// Whether nothing is in flight.
    pub(super) fn is_quiet(&self) -> bool {
        let is_quiet = |client: &Client| client.outgoing.is_empty() && client.incoming.is_empty();
        self.clients.iter().all(is_quiet)
    }

    pub(super) fn holders(&self) -> usize {
        let clients = self.clients.iter().filter(|client| client.holds(self.tick, self.flushes));
        let foreign = self.foreign.holds_until.is_some_and(|until| self.tick < until);
        clients.count() + usize::from(foreign)
    }

    /// Whether no client holds the lock: also if the key has the token of a waiter that has not noticed.
    fn is_unused(&self) -> bool {
        let is_waiting = |token| {
            let client = &self.clients[Client::of(token)];
            client.token() == token && matches!(client.phase, Phase::Waiting(_)) && !client.stopped
        };
        match self.server.content {
            None => true,
            Some(Content::Word(word)) => self.server.is_over() || is_waiting(word.token),
            Some(_) => false,
        }
    }

    pub(super) fn set_clock(&mut self) {
        // Faults take time, and the clocks of two masters differ.
        let time = START_US + self.tick * SERVER_TICK_US;
        self.server.now_us = time + 100 * u64::from(self.faults) - 300 * self.server.epoch;
        self.server.keep_queue();
    }

    pub(super) fn pass(&mut self) {
        self.tick += 1;
        self.set_clock();
        self.server.begin();
        let waits = |client: &Client| matches!(client.phase, Phase::Waiting(_)) && !client.stopped;
        let is_unused = self.is_quiet() && self.is_unused() && self.clients.iter().any(waits);
        self.unused = if is_unused { self.unused + 1 } else { 0 };
        self.orphaned = if self.has_orphaned_lock() { self.orphaned + 1 } else { 0 };
    }

    pub(super) fn execute(&mut self, number: usize, world: &World) {
        let client = &mut self.clients[number];
        let Some(Outgoing { mut command, is_copy }) = client.outgoing.pop_front() else { return };
        let has_sender = !is_copy && client.phase != Phase::Crashed;
        if client.epoch != self.server.epoch {
            if !has_sender {
                return;
            }
            client.redirect(&mut command, self.server.epoch);
        }
        // A client subscribes before it sends the inbox.
        if let Command::Acquire(request) = &command
            && has_sender
            && request.inbox == Some(client.inbox())
        {
            self.server.connected.insert(client.inbox());
        }
        self.server.begin();
        let before = self.server.clone();
        let mut outcome = bugs::execute(&mut self.server, &command, world.setup.bug);
        let execution =
            Execution { before: &before, after: &self.server, command: &command, outcome };
        self.broken.extend(execution.broken(world.prompt));

        let token = command.token();
        if let Outcome::Acquired(Reply::Queued { place, .. }) = &mut outcome {
            let client = &mut self.clients[number];
            let joins = before.queue.iter().all(|(other, _)| *other != token);
            client.place += u8::from(joins && client.token() == token);
            *place = world.place_of(client);
        }
        self.deliver(world);
        self.forget_details(world);
        let client = &mut self.clients[number];
        if outcome == Outcome::Unlocked(false) && has_sender && !world.setup.has(Bug::NativeCleanUp)
        {
            client.release_by_script(token, None, false);
        }
        if has_sender && client.uses(token) {
            let what = What::Reply(outcome);
            client.incoming.push_back(Incoming { token, what, flushes: self.flushes });
        }
    }

    /// Delivers the messages of the last command: also those that a demoted master forwards.
    fn deliver(&mut self, world: &World) {
        for Sent { inbox, token, mut message } in std::mem::take(&mut self.server.sent) {
            let client = &mut self.clients[Client::of(token)];
            if let Message::Held { place, .. } = &mut message {
                *place = world.place_of(client);
                if client.phase == Phase::Crashed {
                    self.broken.insert(Rule::HandedToTheLiving);
                }
            }
            if client.uses(token) && client.inbox() == inbox {
                let what = What::Message(inbox, message);
                client.incoming.push_back(Incoming { token, what, flushes: self.flushes });
            }
        }
    }

    /// Removes differences between states that have no effect before the horizon.
    fn forget_details(&mut self, world: &World) {
        let Server { queue, turns, .. } = &mut self.server;
        (1..).zip(queue).for_each(|(number, (_, place))| *place = number);
        if !world.turn_is_due {
            *turns = Turns::default();
        }
        self.server.keep_queue();
    }

    /// Checks the fence of a client that has just become the holder.
    pub(super) fn check_fence(&mut self, number: usize) {
        let client = &self.clients[number];
        if let Phase::Holding(_, grant) = &client.phase
            && grant.fence > 0
            && client.holds(self.tick, self.flushes)
        {
            if grant.fence <= self.fence {
                self.broken.insert(Rule::FencesGrow);
            }
            self.fence = grant.fence;
        }
    }

    /// A client that does not queue takes the free lock.
    pub(super) fn take_as_foreign(&mut self, world: &World) {
        let ttl = world.setup.ttl_ms();
        self.foreign.attempts -= 1;
        self.foreign.holds_until = Some(self.tick + ttl / TICK_MS);
        self.server.content = Some(Content::Foreign(0));
        self.server.expiry = Some(self.server.now_us / 1_000 + ttl);
    }

    /// A client that does not queue releases the lock, if it still holds it.
    pub(super) fn release_as_foreign(&mut self) {
        self.foreign.holds_until = None;
        if self.server.content == Some(Content::Foreign(0)) {
            (self.server.content, self.server.expiry) = (None, None);
        }
    }
}
