//! Admission on etcd and ZooKeeper: entries join, poll, sleep on their watches and leave, in any order.

use lock_runtime::internals::Blockers;
use lock_runtime::store::Limit;
use stateright::{Model, Property};

use crate::search::{assert_breaks, check};

const COMPANY: &str = "no holder has more company than it allows";
const ORDER: &str = "an entry holds only if those ahead may";
const WAKES: &str = "no waiter sleeps while it may hold";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mistake {
    WatchesPredecessor,
    /// Watches as many predecessors as the smallest limit, but not the entry that has it.
    WatchesNearest,
    IgnoresLimitsAhead,
}

struct World {
    entries: u8,
    mistake: Option<Mistake>,
}

#[derive(Debug, Clone, PartialEq, Hash)]
struct Entry {
    name: u8,
    limit: Limit,
    phase: Phase,
}

#[derive(Debug, Clone, PartialEq, Hash)]
enum Phase {
    Polls,
    /// With the names whose deletion has yet to be reported.
    Sleeps(Blockers<u8>, Vec<u8>),
    Holds,
}

#[derive(Debug, Clone, Default, PartialEq, Hash)]
struct State {
    joined: u8,
    queue: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    Join(Limit),
    Poll(usize),
    Notify(usize, u8),
    Leave(usize),
}

impl State {
    /// The watched entries that have left.
    fn notifications(&self, entry: &Entry) -> Vec<u8> {
        let Phase::Sleeps(_, watched) = &entry.phase else { return Vec::new() };
        watched
            .iter()
            .copied()
            .filter(|name| self.queue.iter().all(|other| other.name != *name))
            .collect()
    }

    /// How many entries hold by the rule of the other stores, which admit one first waiter after the other.
    fn admitted(&self) -> usize {
        let fits = |&at: &usize| {
            self.queue[..at].iter().all(|ahead| self.queue[at].limit.admits(at, ahead.limit))
        };
        (0..self.queue.len()).take_while(fits).count()
    }
}

impl World {
    fn poll(&self, ahead: &[Entry], own: Limit) -> Phase {
        let ignores_limits = self.mistake == Some(Mistake::IgnoresLimitsAhead);
        let ahead =
            ahead.iter().map(|entry| (entry.name, if ignores_limits { own } else { entry.limit }));
        let Some(blockers) = Blockers::among(ahead.clone(), own) else { return Phase::Holds };
        let smallest = ahead.clone().map(|(_, limit)| limit).fold(own, Limit::min);
        let nearest = ahead.rev().map(|(name, _)| name);
        let watched = match self.mistake {
            Some(Mistake::WatchesPredecessor) => nearest.take(1).collect(),
            Some(Mistake::WatchesNearest) => {
                nearest.take(smallest.permits().unwrap() as usize).collect()
            }
            _ => blockers.names(),
        };
        Phase::Sleeps(blockers, watched)
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.joined < self.entries {
            actions.extend((1..=3).filter_map(Limit::of).chain([Limit::SHARED]).map(Action::Join));
        }
        for (at, entry) in state.queue.iter().enumerate() {
            actions.push(Action::Leave(at));
            actions.extend((entry.phase == Phase::Polls).then_some(Action::Poll(at)));
            actions.extend(
                state.notifications(entry).into_iter().map(|name| Action::Notify(at, name)),
            );
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let State { mut joined, mut queue } = state.clone();
        match action {
            Action::Join(limit) => {
                queue.push(Entry { name: joined, limit, phase: Phase::Polls });
                joined += 1;
            }
            Action::Poll(at) => queue[at].phase = self.poll(&queue[..at], queue[at].limit),
            Action::Notify(at, name) => {
                let Phase::Sleeps(blockers, watched) = &mut queue[at].phase else { return None };
                watched.retain(|other| *other != name);
                // The mistaken rules poll after each notification, and still miss some.
                if self.mistake.is_some() || !blockers.block_without(&name) {
                    queue[at].phase = Phase::Polls;
                }
            }
            Action::Leave(at) => drop(queue.remove(at)),
        }
        Some(State { joined, queue })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn holders(queue: &[Entry]) -> impl Iterator<Item = Limit> {
            queue.iter().filter(|entry| entry.phase == Phase::Holds).map(|entry| entry.limit)
        }
        vec![
            Property::always(COMPANY, |_, State { queue, .. }: &State| {
                holders(queue)
                    .filter_map(Limit::permits)
                    .all(|permits| holders(queue).count() <= permits as usize)
            }),
            Property::always(ORDER, |_, state: &State| {
                holders(&state.queue[state.admitted()..]).count() == 0
            }),
            Property::always(WAKES, |_, state: &State| {
                state.queue[..state.admitted()].iter().all(|entry| {
                    !matches!(entry.phase, Phase::Sleeps(..))
                        || !state.notifications(entry).is_empty()
                })
            }),
            Property::sometimes("three hold", |_, state: &State| {
                holders(&state.queue).count() == 3
            }),
        ]
    }
}

#[test]
fn keeps_the_promises() {
    check(World { entries: 5, mistake: None });
}

#[test]
#[ignore = "nightly: millions of states"]
fn nightly_keeps_the_promises_in_longer_queues() {
    check(World { entries: 6, mistake: None });
}

#[test]
fn finds_each_mistake() {
    for (promise, mistake) in [
        (WAKES, Mistake::WatchesPredecessor),
        (WAKES, Mistake::WatchesNearest),
        (COMPANY, Mistake::IgnoresLimitsAhead),
        (ORDER, Mistake::IgnoresLimitsAhead),
    ] {
        assert_breaks(promise, World { entries: 4, mistake: Some(mistake) });
    }
}
