//! [`Plan`]: what a job does next on this instance. It reads no clock and does no I/O.
//!
//! > A run that has begun, and has not succeeded, is repeated until the next run is due. An instance whose work has
//! > failed leaves it to the others. A run that was interrupted, for whatever reason, is anyone's.
//!
//! Only the latest scheduled time matters. When it comes, the instance queues for its run. In every other case, such as
//! after a start, an outage or a lost lock, the instance *looks* at the store, and decides by what it finds:
//!
//! | the store has | so |
//! | --- | --- |
//! | the record of the run | the run is done |
//! | a [`Note`] that the run has begun | the instance queues for it, and repeats it if its holder does not succeed |
//! | neither | the run is missed, unless `catch_up` covers it. Another instance may be late, so this one looks again. |

use std::mem;
use std::time::{Duration, SystemTime};

use super::note::Note;
use super::times::unix_seconds;
use crate::backoff::Backoff;

/// The delays between the looks at a run that this instance does not queue for. They grow, so that a job does not keep
/// an idle store awake.
const LOOKS: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(3_600));

/// How long an instance waits before it repeats a run that may have succeeded during an outage. The instance that did
/// the run retries its record each second, and has to come first.
pub(super) const RECORD_LEAD: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Plan {
    catch_up: Duration,
    /// How long after its time a run may begin.
    max_delay: Duration,
    /// The latest scheduled time that has come.
    current: Option<Current>,
    upcoming: Option<SystemTime>,
    state: State,
    /// Whether no scheduled time has come since the start. The note may then know a time that the schedule lacks.
    is_new: bool,
    /// Whether a look has succeeded.
    has_looked: bool,
    /// The run that this instance is doing or is queued for, and the time after it.
    attempt: Option<(SystemTime, Option<SystemTime>)>,
    /// The first scheduled time since the last success.
    owed: Option<SystemTime>,
}

#[derive(Debug, Clone, Copy)]
struct Current {
    due: SystemTime,
    /// Whether the time is from the schedule of this instance. One from a note may belong to an earlier schedule.
    is_own: bool,
    /// Whether the instance has to report the time if it has no run.
    needs_report: bool,
    progress: Progress,
}

/// What the instance knows of a run that has not succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Unknown,
    /// It has begun, here or elsewhere.
    Begun,
    /// The instance now looks only to learn of another's success.
    FailedHere,
}

impl Current {
    fn new(due: SystemTime, is_own: bool, needs_report: bool) -> Self {
        Self { due, is_own, needs_report, progress: Progress::Unknown }
    }
}

/// What is to be done about the current time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Queue {
        after: Duration,
    },
    /// Look at the store, which has shown nothing to do this many times.
    Look {
        earlier: u32,
    },
    /// Look at the store until it is back.
    Outage,
    Settled,
}

/// What the job does next. A scheduled time that comes during the delay `after` cancels the step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Attempt {
        due: SystemTime,
        after: Duration,
    },
    Look {
        after: Duration,
    },
    /// Wait for the next scheduled time.
    Sleep,
    /// The times have ended.
    End,
}

/// How an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The work has succeeded, here or elsewhere.
    Done,
    /// Another try on this instance would end in the same way.
    Failed,
    /// A lock was lost during the work.
    Interrupted,
    /// The locks could not be had.
    NotBegun,
}

impl Plan {
    /// Returns the plan of a job that starts between the times `latest` and `upcoming`.
    pub(super) fn new(
        catch_up: Duration,
        max_delay: Duration,
        latest: Option<SystemTime>,
        upcoming: Option<SystemTime>,
    ) -> Self {
        // A time before the start is not this instance's to report, unless making it up is all that it was asked to do.
        let needs_report = upcoming.is_none() && !catch_up.is_zero();
        let current = latest.map(|due| Current::new(due, true, needs_report));
        let state = State::Look { earlier: 0 };
        Self {
            catch_up,
            max_delay,
            current,
            upcoming,
            state,
            is_new: true,
            has_looked: false,
            attempt: None,
            owed: None,
        }
    }

    pub(super) fn step(&self, outage_delay: Duration) -> Step {
        let is_last = self.upcoming.is_none();
        match (self.state, self.current) {
            (State::Queue { after }, Some(Current { due, .. })) => Step::Attempt { due, after },
            (_, None) | (State::Settled | State::Look { earlier: 1.. }, _) if is_last => Step::End,
            (State::Look { earlier: 0 }, _) => Step::Look { after: Duration::ZERO },
            (State::Look { earlier }, _) => Step::Look { after: LOOKS.delay(earlier - 1) },
            (State::Outage, _) => Step::Look { after: outage_delay },
            _ => Step::Sleep,
        }
    }

    /// Records that the time `due` has come. Returns a time that is now missed.
    pub(super) fn arrive(
        &mut self,
        due: SystemTime,
        upcoming: Option<SystemTime>,
    ) -> Option<SystemTime> {
        let is_busy = self.attempt.is_some();
        // The run that this instance is queued for is not missed: it still gets its turn.
        let is_queued = self.attempt.is_some_and(|(attempt, _)| Some(attempt) == self.due());
        let superseded = self.take_report().filter(|_| !is_queued);
        self.current = Some(Current::new(due, true, true));
        self.state = if is_busy {
            State::Look { earlier: 0 }
        } else {
            State::Queue { after: Duration::ZERO }
        };
        (self.upcoming, self.is_new) = (upcoming, false);
        self.owed.get_or_insert(due);
        // Reported now, because a run that hangs would put it off for ever.
        superseded.or_else(|| (is_busy && self.catch_up.is_zero()).then(|| self.take_report())?)
    }

    /// Records that the clock has returned from a jump ahead, and that the times from `upcoming` on will come again.
    pub(super) fn rewind(&mut self, upcoming: Option<SystemTime>) {
        (self.current, self.owed) = (None, None);
        (self.upcoming, self.state) = (upcoming, State::Settled);
    }

    /// Records that the instance queues for a run.
    pub(super) fn begin_attempt(&mut self, due: SystemTime) {
        self.attempt = Some((due, self.upcoming));
        self.owed.get_or_insert(due);
    }

    /// Records how the attempt has ended. Returns a time that is now missed.
    pub(super) fn end_attempt(&mut self, ending: Ending) -> Option<SystemTime> {
        let (due, _) = self.attempt.take()?;
        if ending == Ending::Done {
            self.owed = None;
        }
        let Some(current) = self.current.as_mut().filter(|current| current.due == due) else {
            return (ending == Ending::NotBegun).then_some(due);
        };
        current.needs_report &= ending == Ending::NotBegun;
        current.progress = match ending {
            Ending::Failed => Progress::FailedHere,
            Ending::Interrupted => Progress::Begun,
            Ending::Done | Ending::NotBegun => current.progress,
        };
        self.state = match ending {
            Ending::Done => State::Settled,
            Ending::Failed => State::Look { earlier: 1 },
            Ending::Interrupted | Ending::NotBegun => State::Outage,
        };
        None
    }

    /// Takes in the note of a look, and returns the time whose record the look has to read.
    ///
    /// The times of `at` usually begin with the start of the process. Only the note then knows the current run.
    pub(super) fn see_note(&mut self, note: Option<Note>, now: SystemTime) -> Option<SystemTime> {
        // A list of times that has ended is no schedule, such as the one time of a run that is made up by hand.
        let (Some(note), true, Some(upcoming)) = (note, self.is_new, self.upcoming) else {
            return self.due();
        };
        let own = self.current.filter(|current| current.is_own).map(|current| current.due);
        // Times are compared in whole seconds, for the reason given at `Note::is_of`.
        let has_passed =
            |time: &SystemTime| *time <= now && unix_seconds(*time) < unix_seconds(upcoming);
        if let Some(next) = note.next {
            let latest =
                if has_passed(&next) { own.is_none().then_some(next) } else { Some(note.due) };
            let is_news =
                |due: &SystemTime| Some(unix_seconds(*due)) > self.due().map(unix_seconds);
            if let Some(due) = latest.filter(has_passed).filter(is_news) {
                self.current = Some(Current::new(due, false, false));
            }
        }
        // A time after the latest of our own schedule belongs to an earlier schedule, and is no longer owed.
        let is_ours = |owed: &SystemTime| {
            own.is_none() || Some(unix_seconds(*owed)) <= self.due().map(unix_seconds)
        };
        if self.owed.is_none() {
            self.owed = note.owed.filter(has_passed).filter(is_ours);
            // No run has begun at the current time. All instances may have been down, so none may have reported it.
            if let Some(current) =
                self.current.as_mut().filter(|it| note.due < it.due && !note.is_of(it.due))
            {
                current.needs_report |= self.owed.is_some();
            }
        }
        self.due()
    }

    /// Records what a look has found. Returns a time that is now missed.
    pub(super) fn end_look(
        &mut self,
        note: Option<Note>,
        is_done: bool,
        now: SystemTime,
    ) -> Option<SystemTime> {
        let was_outage = self.state == State::Outage;
        let earlier = if let State::Look { earlier } = self.state { earlier } else { 0 };
        self.state = State::Look { earlier: earlier.saturating_add(1) };
        self.has_looked = true;
        let is_too_late = self.is_too_late(self.due()?, now);
        let current = self.current.as_mut()?;
        let Current { due, is_own, progress, .. } = *current;
        let has_begun = note.is_some_and(|note| note.is_of(due));
        let may_catch_up = is_own && late(due, now) <= self.catch_up;
        if is_done {
            current.needs_report = false;
            (self.state, self.owed) = (State::Settled, None);
        } else if is_too_late {
            self.state = State::Settled;
            return self.take_report();
        } else if progress != Progress::FailedHere && (has_begun || may_catch_up) {
            if has_begun {
                current.progress = Progress::Begun;
            }
            // A run with a note gets its lead when the locks are granted. Without one, the outage may hide a success too.
            let after = if was_outage && !has_begun { RECORD_LEAD } else { Duration::ZERO };
            self.state = State::Queue { after };
        } else {
            return self.take_report();
        }
        None
    }

    /// Records that the store could not be used. Returns a time that is now missed.
    pub(super) fn note_outage(&mut self, now: SystemTime) -> Option<SystemTime> {
        let is_over = self.current.is_some_and(|Current { due, progress, .. }| {
            // A program may await the end of its times, so the last one does not sit out an outage without a reason.
            let is_given_up = self.upcoming.is_none()
                && progress != Progress::Begun
                && late(due, now) > self.catch_up;
            is_given_up || self.is_too_late(due, now)
        });
        self.state = if is_over { State::Settled } else { State::Outage };
        is_over.then(|| self.take_report())?
    }

    /// Whether so much time has passed that a missing record no longer proves that the run is still to do.
    pub(super) fn is_too_late(&self, due: SystemTime, now: SystemTime) -> bool {
        late(due, now) > self.max_delay
    }

    pub(super) fn is_in_outage(&self) -> bool {
        self.state == State::Outage
    }

    pub(super) fn due(&self) -> Option<SystemTime> {
        self.current.map(|current| current.due)
    }

    pub(super) fn upcoming(&self) -> Option<SystemTime> {
        self.upcoming
    }

    /// Whether [`overdue_at`](Self::overdue_at) is known. A process that has just started would show its next time, and
    /// so end the alert for a job that the other instances know to be overdue.
    pub(super) fn is_informed(&self) -> bool {
        self.has_looked || !self.is_new
    }

    /// Returns from when on the job is overdue, unless a run succeeds. That is the first time since the last success.
    /// While that run is under way, it is the time after it, so that a long run raises no alert.
    pub(super) fn overdue_at(&self) -> Option<SystemTime> {
        let is_queuing = matches!(self.state, State::Queue { .. });
        let under_way =
            self.attempt.or(self.due().filter(|_| is_queuing).map(|due| (due, self.upcoming)));
        match (self.owed, under_way) {
            (Some(owed), Some((due, next))) if unix_seconds(owed) == unix_seconds(due) => next,
            (owed, _) => owed.or(self.upcoming),
        }
    }

    /// Returns the current time if it has yet to be reported.
    fn take_report(&mut self) -> Option<SystemTime> {
        let current = self.current.as_mut()?;
        mem::take(&mut current.needs_report).then_some(current.due)
    }
}

fn late(due: SystemTime, now: SystemTime) -> Duration {
    now.duration_since(due).unwrap_or_default()
}
