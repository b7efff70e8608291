//! [`World`]: clients that take, renew and release one lock again and again, and the promises made to them.

use lock_runtime::store::Limit;
use stateright::{Model, Property};

use super::server::{Keys, Reply, Scripts};

pub(super) const COMPANY: &str = "no holder has more company than it allows";
pub(super) const ORDER: &str = "no claim passes a live waiter";
pub(super) const PLACE: &str = "a live waiter keeps its place";
pub(super) const ADMITS: &str = "a request of a group leaves no first waiter that fits";
pub(super) const FREE_IN: &str = "a waiter for a permit polls when the first lease ends";
pub(super) const LEASE: &str = "a holder stays admitted until its lease ends";

/// The limit of a client, and for how many ticks its lease lasts.
pub(super) type Client = (Limit, u8);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fault {
    Evict(&'static str),
    /// `force_release` of the word.
    Revoke,
    /// This client dies while it waits. A holder that dies takes no further step.
    Kill(usize),
}

pub(super) struct World {
    pub(super) scripts: Scripts,
    pub(super) clients: Vec<Client>,
    pub(super) fault: Option<Fault>,
}

#[derive(Debug, Clone, Copy, PartialEq, Hash)]
enum Phase {
    Idle,
    Waits,
    /// For this many ticks.
    Holds(u8),
    /// Its lease is over or revoked, but requests may still arrive.
    Lost,
    Dead,
}

#[derive(Debug, Clone, PartialEq, Hash)]
pub(super) struct State {
    keys: Keys,
    phases: Vec<Phase>,
    /// The promises that the last step broke.
    broken: Vec<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Action {
    Poll(usize),
    /// A request that does not wait, or the last one of a waiter.
    Try(usize),
    Renew(usize),
    /// The release of a member that has seen no waiter.
    Unlock(usize),
    Release(usize),
    Tick,
    Fault(Fault),
}

/// The word of a client, which is also the name of its inbox.
fn token(client: usize) -> String {
    format!("w10123456789ab-{client:032}")
}

impl State {
    fn live_waiters(&self) -> Vec<usize> {
        let client = |word: &String| (0..self.phases.len()).find(|at| token(*at) == *word);
        self.keys
            .queue
            .iter()
            .filter_map(client)
            .filter(|at| self.phases[*at] != Phase::Dead)
            .collect()
    }

    fn holders(&self) -> impl Iterator<Item = usize> {
        (0..self.phases.len()).filter(|at| matches!(self.phases[*at], Phase::Holds(_)))
    }
}

impl World {
    fn run(&self, state: &mut State, step: &[&str]) -> Reply {
        let dead = state.phases.iter().position(|phase| *phase == Phase::Dead).map(token);
        let (reply, keys) = self.scripts.run(&state.keys, &dead.unwrap_or_default(), step);
        state.keys = keys;
        reply
    }

    /// Sends the request of a client, and returns its new phase.
    fn request(&self, state: &mut State, client: usize, action: Action) -> Phase {
        let ((limit, ticks), phase, token) =
            (self.clients[client], state.phases[client], &token(client));
        let ttl = &(u32::from(ticks) * 1_000 - 500).to_string();
        let number = &*limit.permits().unwrap_or(u32::MAX).to_string();
        let ([acquire, renew, release], [acquire_terms, release_terms]) = match limit {
            Limit::ONE => (["acquire", "renew", "release"], ["0", ""]),
            _ => (["group_acquire", "group_renew", "group_release"], [number; 2]),
        };
        match action {
            Action::Renew(_) => {
                let (renewed, _) = self.run(state, &[renew, token, ttl]);
                // A renewal that succeeds proves a lease, however late it is.
                if renewed > 0 { Phase::Holds(ticks) } else { Phase::Lost }
            }
            Action::Unlock(_) if self.run(state, &["group_unlock", token]).0 == 1 => Phase::Idle,
            Action::Unlock(_) | Action::Release(_) => {
                let standing = if phase == Phase::Waits { "abandoned" } else { "" };
                self.run(state, &[release, token, release_terms, standing, token, "0", "0"]);
                Phase::Idle
            }
            _ => {
                let poll_in = if action == Action::Poll(client) { "5000" } else { "" };
                match self
                    .run(state, &[acquire, token, ttl, poll_in, token, acquire_terms, "0", "0"])
                {
                    (0, _) => Phase::Holds(ticks),
                    (1, free_in) => {
                        let is_late = state.keys.members.iter().any(|(_, left)| *left < free_in);
                        state.broken.extend((limit > Limit::ONE && is_late).then_some(FREE_IN));
                        Phase::Waits
                    }
                    _ => Phase::Idle,
                }
            }
        }
    }

    fn inject(&self, state: &mut State, fault: Fault) -> Option<()> {
        match fault {
            Fault::Evict(key) => _ = self.run(state, &["evict", key]),
            Fault::Revoke => {
                let holder = state.keys.holder.clone()?;
                self.run(state, &["release", &holder, "", "revoked", "", "0", "0"]);
                for client in state.clone().holders() {
                    state.phases[client] = Phase::Lost;
                }
            }
            Fault::Kill(at) if state.phases[at] != Phase::Waits => return None,
            Fault::Kill(at) => state.phases[at] = Phase::Dead,
        }
        Some(())
    }

    /// Records the promises about the queue that the request of `client` broke.
    fn judge(&self, before: &State, after: &mut State, client: usize, action: Action) {
        let (waited, wait) = (before.live_waiters(), after.live_waiters());
        let admitted: Vec<_> =
            (0..self.clients.len()).filter(|at| after.keys.admits(&token(*at))).collect();
        // A plain word may be confirmed in its grace.
        let confirms = |at| {
            before.phases[at] == Phase::Waits
                && !waited.contains(&at)
                && before.keys.holder.is_none()
        };
        let passes = admitted.iter().any(|&at| {
            let mut ahead = waited.iter().take_while(|other| **other != at);
            !before.keys.admits(&token(at))
                && !confirms(at)
                && ahead.any(|other| wait.contains(other))
        });
        let drops =
            waited.iter().any(|at| *at != client && !wait.contains(at) && !admitted.contains(at));

        let limit = |at: &usize| self.clients[*at].0;
        let has_to_admit = limit(&client) > Limit::ONE
            && action != Action::Renew(client)
            && !matches!(self.fault, Some(Fault::Evict(_)));
        let fits = wait.first().is_some_and(|first| {
            admitted.iter().all(|at| limit(first).admits(admitted.len(), limit(at)))
        });
        for (is_broken, promise) in
            [(passes, ORDER), (drops, PLACE), (has_to_admit && fits, ADMITS)]
        {
            after.broken.extend(is_broken.then_some(promise));
        }
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            keys: Keys::default(),
            phases: vec![Phase::Idle; self.clients.len()],
            broken: Vec::new(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.push(Action::Tick);
        actions.extend(self.fault.map(Action::Fault));
        for (at, phase) in state.phases.iter().enumerate() {
            match phase {
                Phase::Idle => actions.extend([Action::Poll(at), Action::Try(at)]),
                Phase::Waits => {
                    actions.extend([Action::Poll(at), Action::Try(at), Action::Release(at)]);
                }
                Phase::Holds(_) | Phase::Lost => {
                    actions.extend([Action::Renew(at), Action::Release(at)]);
                    actions.extend((self.clients[at].0 > Limit::ONE).then_some(Action::Unlock(at)));
                }
                Phase::Dead => {}
            }
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = State { broken: Vec::new(), ..before.clone() };
        match action {
            Action::Poll(at)
            | Action::Try(at)
            | Action::Renew(at)
            | Action::Unlock(at)
            | Action::Release(at) => {
                state.phases[at] = self.request(&mut state, at, action);
                self.judge(before, &mut state, at, action);
            }
            Action::Tick => {
                self.run(&mut state, &["tick"]);
                for phase in &mut state.phases {
                    if let Phase::Holds(ticks) = *phase {
                        *phase = if ticks > 1 { Phase::Holds(ticks - 1) } else { Phase::Lost };
                    }
                }
            }
            Action::Fault(fault) => self.inject(&mut state, fault)?,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(COMPANY, |world: &Self, state: &State| {
                let mut limits = state.holders().filter_map(|at| world.clients[at].0.permits());
                limits.all(|permits| state.holders().count() <= permits as usize)
            }),
            Property::always(LEASE, |world: &Self, state: &State| {
                world.fault == Some(Fault::Evict("members"))
                    || state.holders().all(|at| state.keys.admits(&token(at)))
            }),
            Property::always(ORDER, |_, state: &State| !state.broken.contains(&ORDER)),
            Property::always(PLACE, |_, state: &State| !state.broken.contains(&PLACE)),
            Property::always(ADMITS, |_, state: &State| !state.broken.contains(&ADMITS)),
            Property::always(FREE_IN, |_, state: &State| !state.broken.contains(&FREE_IN)),
            Property::sometimes("two hold while a third waits", |_, state: &State| {
                state.holders().count() == 2 && !state.keys.queue.is_empty()
            }),
        ]
    }
}
