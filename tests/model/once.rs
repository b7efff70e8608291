//! `once` on any store: three deliveries of one event, with failed requests, late writes and leases that end.
//!
//! A call reads the record before it asks for the lock, and again after the grant. A call that finds the record may
//! pass it to the others. With `replay`, the record has the number of the call that wrote it as its value.
//!
//! A process that is killed takes no further step.

use stateright::{Model, Property};

use crate::search::{assert_breaks, check};

const ONCE: &str = "the body runs again only if a lease ended between a success and its record";
const DONE: &str = "a call that begins after a recorded success neither runs nor is busy";
const EARLY: &str =
    "a call that begins after a recorded success takes no lock, unless its first read fails";
const VALUE: &str = "a duplicate gets the result of a call that has succeeded";
const TRUE: &str = "only a success is recorded";
const FREE: &str = "a released lock is free for plain calls";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mistake {
    ReadsOnlyBeforeGrant,
    ReadsOnlyAfterGrant,
    NoReadAfterBusy,
    WritesValueSeparately,
    RunsAfterFailedRead,
    ReleasesBeforeAcknowledgement,
    WriteComparesToken,
    RecordsFailure,
    RecordInLock,
}

struct World(Option<Mistake>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
enum Phase {
    #[default]
    Idle,
    Acquires,
    Reads {
        is_granted: bool,
    },
    /// The reply that there is no record is on its way.
    Begins,
    Runs,
    Writes,
    Releases,
    Busy,
    Ended,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about a call")]
struct Call {
    phase: Phase,
    /// Whether it began after a record was acknowledged.
    is_duplicate: bool,
    /// Whether a write without a reply may still arrive.
    has_late_write: bool,
    missed_read: bool,
    has_succeeded: bool,
    /// The value that it has returned as a duplicate: `Some(None)` for a record without one.
    #[expect(clippy::option_option, reason = "the inner one is the value")]
    replayed: Option<Option<usize>>,
}

/// How far the first success has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Work {
    #[default]
    Open,
    Succeeded,
    Acknowledged,
}

#[derive(Debug, Clone, Default, PartialEq, Hash)]
struct State {
    calls: [Call; 3],
    holder: Option<usize>,
    has_record: bool,
    value: Option<usize>,
    work: Work,
    /// Whether a lease has ended between a success and its record.
    has_gap: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    Succeed(usize),
    Fail(usize),
    WriteLate(usize),
    /// The call gets the record from another call that has read it.
    Share(usize),
    Expire,
}

impl World {
    fn has(&self, mistake: Mistake) -> bool {
        self.0 == Some(mistake)
    }

    fn write(&self, state: &mut State, call: usize) {
        if !self.has(Mistake::WriteComparesToken) || state.holder == Some(call) {
            state.has_record = true;
            state.value = Some(call).filter(|_| !self.has(Mistake::WritesValueSeparately));
        }
    }

    /// Takes the next step of a call, and returns its new phase.
    fn succeed(&self, state: &mut State, call: usize) -> Option<Phase> {
        let holds = state.holder == Some(call);
        Some(match state.calls[call].phase {
            Phase::Idle => {
                state.calls[call].is_duplicate = state.work == Work::Acknowledged;
                if !state.has_record || self.has(Mistake::ReadsOnlyAfterGrant) {
                    return Some(Phase::Acquires);
                }
                state.calls[call].replayed = Some(state.value);
                Phase::Ended
            }
            Phase::Acquires if state.holder.is_none() => {
                state.holder = Some(call);
                let skips = self.has(Mistake::ReadsOnlyBeforeGrant);
                if skips { Phase::Begins } else { Phase::Reads { is_granted: true } }
            }
            Phase::Acquires if self.has(Mistake::NoReadAfterBusy) => Phase::Busy,
            Phase::Acquires => Phase::Reads { is_granted: false },
            Phase::Reads { .. } if state.has_record => {
                state.calls[call].replayed = Some(state.value);
                Phase::Releases
            }
            Phase::Reads { is_granted: true } => Phase::Begins,
            Phase::Reads { is_granted: false } => Phase::Busy,
            Phase::Begins if holds => Phase::Runs,
            Phase::Begins => Phase::Ended,
            Phase::Runs => {
                state.calls[call].has_succeeded = true;
                state.work = state.work.max(Work::Succeeded);
                Phase::Writes
            }
            Phase::Writes => {
                self.write(state, call);
                if state.work == Work::Succeeded {
                    state.work = Work::Acknowledged;
                }
                Phase::Releases
            }
            Phase::Releases => {
                if self.has(Mistake::WritesValueSeparately) && state.calls[call].has_succeeded {
                    state.value = Some(call);
                }
                if holds && !(self.has(Mistake::RecordInLock) && state.has_record) {
                    state.holder = None;
                }
                Phase::Ended
            }
            Phase::Busy | Phase::Ended => return None,
        })
    }

    /// Lets the request or the body of a call fail, and returns its new phase.
    fn fail(&self, call: &mut Call, work: Work) -> Option<Phase> {
        Some(match call.phase {
            // A call with a wait goes on if its first read fails.
            Phase::Idle => {
                (call.is_duplicate, call.missed_read) = (work == Work::Acknowledged, true);
                Phase::Acquires
            }
            Phase::Reads { is_granted: true } if self.has(Mistake::RunsAfterFailedRead) => {
                Phase::Begins
            }
            Phase::Runs if self.has(Mistake::RecordsFailure) => Phase::Writes,
            Phase::Reads { .. } | Phase::Runs => Phase::Releases,
            Phase::Writes => {
                call.has_late_write = true;
                if self.has(Mistake::ReleasesBeforeAcknowledgement) {
                    Phase::Releases
                } else {
                    Phase::Writes
                }
            }
            _ => return None,
        })
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.push(Action::Expire);
        for (at, call) in state.calls.iter().enumerate() {
            actions.extend([Action::Succeed(at), Action::Fail(at), Action::Share(at)]);
            actions.extend(call.has_late_write.then_some(Action::WriteLate(at)));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Succeed(at) => state.calls[at].phase = self.succeed(&mut state, at)?,
            Action::Fail(at) => {
                state.calls[at].phase = self.fail(&mut state.calls[at], state.work)?;
            }
            Action::WriteLate(at) => self.write(&mut state, at),
            Action::Share(at) => {
                let found = state.calls.iter().find_map(|call| call.replayed)?;
                let call = &mut state.calls[at];
                if !matches!(call.phase, Phase::Acquires | Phase::Reads { .. }) {
                    return None;
                }
                (call.replayed, call.phase) = (Some(found), Phase::Releases);
            }
            Action::Expire => {
                let phase = &mut state.calls[state.holder.take()?].phase;
                state.has_gap |= *phase == Phase::Writes && !state.has_record;
                if *phase == Phase::Runs {
                    *phase = Phase::Releases; // the loss stops the body
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn runs_again(state: &State) -> bool {
            state.work > Work::Open && state.calls.iter().any(|call| call.phase == Phase::Runs)
        }
        vec![
            Property::always(ONCE, |_, state: &State| state.has_gap || !runs_again(state)),
            Property::always(DONE, |_, state: &State| {
                !state.calls.iter().any(|call| {
                    call.is_duplicate && matches!(call.phase, Phase::Runs | Phase::Busy)
                })
            }),
            Property::always(EARLY, |_, state: &State| {
                state
                    .holder
                    .is_none_or(|at| !state.calls[at].is_duplicate || state.calls[at].missed_read)
            }),
            Property::always(VALUE, |_, state: &State| {
                let mut replayed = state.calls.iter().filter_map(|call| call.replayed);
                replayed.all(|value| value.is_some_and(|at| state.calls[at].has_succeeded))
            }),
            Property::always(TRUE, |_, state: &State| !state.has_record || state.work > Work::Open),
            Property::always(FREE, |_, state: &State| {
                state.holder.is_none_or(|at| state.calls[at].phase != Phase::Ended)
            }),
            Property::sometimes("the body runs again after a crash", |_, state| runs_again(state)),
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
        (ONCE, Mistake::ReadsOnlyBeforeGrant),
        (EARLY, Mistake::ReadsOnlyAfterGrant),
        (VALUE, Mistake::WritesValueSeparately),
        (DONE, Mistake::NoReadAfterBusy),
        (ONCE, Mistake::RunsAfterFailedRead),
        (ONCE, Mistake::ReleasesBeforeAcknowledgement),
        (DONE, Mistake::WriteComparesToken),
        (TRUE, Mistake::RecordsFailure),
        (FREE, Mistake::RecordInLock),
    ] {
        assert_breaks(promise, World(Some(mistake)));
    }
}
