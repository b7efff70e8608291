//! [`Plan`]: what a job does next on this instance. It reads no clock and does no I/O.
//!
//! Only the latest scheduled time matters. When it comes, the instance queues for its run. In every other case, such as
//! after a start, an outage or a lost lock, the instance *looks* at the store, and queues if [the rules](decide) would
//! let it begin the run. If they would not, it looks again later, because another instance may still begin that run.

use std::collections::BTreeSet;
use std::mem;
use std::time::{Duration, SystemTime};

use contract::internal::Backoff;

use super::note::Note;
use super::rules::{Candidate, Ending, Policy, Skip, Verdict, decide};
use super::times::unix_seconds;

/// The delays between the looks at a run that this instance does not queue for. They grow, so that a job does not keep
/// an idle store awake.
const LOOKS: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(3_600));

#[derive(Debug)]
pub(super) struct Plan {
    policy: Policy,
    /// The latest scheduled time that has come.
    current: Option<Candidate>,
    /// Whether the current time counts as missed if it has no run.
    needs_report: bool,
    /// The times that have been reported. Only the current time and that of the attempt need to be kept.
    reported: BTreeSet<SystemTime>,
    /// The last run that is known to have begun, here or elsewhere.
    begun: Option<SystemTime>,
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

/// A run for which the instance queues, and the scheduled time after it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    pub(super) policy: Policy,
    pub(super) run: Candidate,
    pub(super) next: Option<SystemTime>,
}

/// What is to be done about the current time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Queue,
    /// Look at the store, which has shown nothing to do this many times.
    Look {
        earlier: u32,
    },
    /// Look at the store until it is back.
    Outage,
    Settled,
}

/// What the job does next. A scheduled time that comes during the delay `after` cancels the step.
#[derive(Debug, Clone, Copy)]
pub(super) enum PlanStep {
    Attempt(Attempt),
    Look {
        after: Duration,
    },
    /// Wait for the next scheduled time.
    Sleep,
    /// The times have ended.
    End,
}

/// The time of a run that this instance has skipped, and the cause.
pub(super) type Skipped = (SystemTime, Skip);

impl Plan {
    /// Returns the plan of a job that starts between the times `latest` and `upcoming`.
    pub(super) fn new(
        catch_up: Duration,
        max_delay: Duration,
        repeats_failed_runs: bool,
        latest: Option<SystemTime>,
        upcoming: Option<SystemTime>,
    ) -> Self {
        let is_by_hand = upcoming.is_none() && !catch_up.is_zero();
        Self {
            policy: Policy { catch_up, max_delay, is_by_hand, repeats_failed_runs },
            current: latest.map(Candidate::new),
            // A time before the start is not this instance's to report, unless making it up is all that it has to do.
            needs_report: is_by_hand,
            reported: BTreeSet::new(),
            begun: None,
            upcoming,
            state: State::Look { earlier: 0 },
            is_new: true,
            has_looked: false,
            attempt: None,
            owed: None,
        }
    }

    pub(super) fn step(&self, outage_delay: Duration) -> PlanStep {
        let is_last = self.upcoming.is_none();
        match (self.state, self.current) {
            (State::Queue, Some(run)) => {
                let run = Candidate { is_queued: true, ..run };
                PlanStep::Attempt(Attempt { policy: self.policy, run, next: self.upcoming })
            }
            (_, None) | (State::Settled | State::Look { earlier: 1.. }, _) if is_last => {
                PlanStep::End
            }
            (State::Look { earlier: 0 }, _) => PlanStep::Look { after: Duration::ZERO },
            (State::Look { earlier }, _) => PlanStep::Look { after: LOOKS.delay(earlier - 1) },
            (State::Outage, _) => PlanStep::Look { after: outage_delay },
            _ => PlanStep::Sleep,
        }
    }

    /// Records that the time `due` has come. Returns a time that is now missed.
    pub(super) fn arrive(
        &mut self,
        due: SystemTime,
        upcoming: Option<SystemTime>,
    ) -> Option<Skipped> {
        let is_busy = self.attempt.is_some();
        // The run that this instance is queued for is not missed: it still gets its turn.
        let is_queued = self.attempt.is_some_and(|(attempt, _)| Some(attempt) == self.due());
        let cause = match self.state {
            _ if is_busy => Skip::EarlierRun,
            State::Outage => Skip::Outage,
            _ => Skip::NextIsDue,
        };
        let superseded = self.take_report(cause).filter(|_| !is_queued);
        self.current = Some(Candidate { was_on_time: !is_busy, ..Candidate::new(due) });
        self.needs_report = true;
        self.state = if is_busy { State::Look { earlier: 0 } } else { State::Queue };
        (self.upcoming, self.is_new) = (upcoming, false);
        self.owed.get_or_insert(due);
        // Reported now, because a run that hangs would put it off for ever.
        superseded.or_else(|| {
            (is_busy && self.policy.catch_up.is_zero()).then(|| self.take_report(cause))?
        })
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

    /// Records that a run has begun, here or elsewhere.
    pub(super) fn see_beginning(&mut self, due: SystemTime) {
        self.begun = Some(due);
    }

    /// Records how the attempt has ended. Returns a time that is now missed.
    pub(super) fn end_attempt(&mut self, ending: &Ending) -> Option<Skipped> {
        let (due, _) = self.attempt.take()?;
        let state = match ending {
            Ending::Succeeded { .. } | Ending::FoundDone => State::Settled,
            // The instance now looks only to learn of another's success.
            Ending::Failed(_) | Ending::FoundFailed | Ending::Refused(_) => {
                State::Look { earlier: 1 }
            }
            Ending::Interrupted(_) | Ending::Unavailable(_) => State::Outage,
        };
        self.owed = self.owed.filter(|_| state != State::Settled);
        let is_open = matches!(ending, Ending::Unavailable(_));
        let Some(current) = self.current.as_mut().filter(|current| current.due == due) else {
            return is_open.then_some((due, Skip::Outage));
        };
        current.has_failed_here = matches!(state, State::Look { .. });
        self.needs_report &= is_open;
        self.state = state;
        None
    }

    /// Returns the times that a job that is stopped was still waiting to run, unless they have begun.
    pub(super) fn waiting(&self) -> BTreeSet<SystemTime> {
        let current = self.due().filter(|_| self.needs_report && self.is_informed());
        let waiting = [self.attempt.map(|(due, _)| due), current];
        waiting.into_iter().flatten().filter(|due| Some(*due) != self.begun).collect()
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
                self.current = Some(Candidate { is_own: false, ..Candidate::new(due) });
                self.needs_report = false;
            }
        }
        // A time after the latest of our own schedule belongs to an earlier schedule, and is no longer owed.
        let is_ours = |owed: &SystemTime| {
            own.is_none() || Some(unix_seconds(*owed)) <= self.due().map(unix_seconds)
        };
        if self.owed.is_none() {
            self.owed = note.owed.filter(has_passed).filter(is_ours);
            // No run has begun at the current time. All instances may have been down, so none may have reported it.
            let is_later = self.due().map(unix_seconds) > Some(unix_seconds(note.due));
            self.needs_report |= is_later && self.owed.is_some();
        }
        self.due()
    }

    /// Records what a look has found, and returns the verdict on the current run, if there is one.
    pub(super) fn end_look(
        &mut self,
        note: Option<Note>,
        has_record: bool,
        now: SystemTime,
    ) -> Option<Verdict> {
        let was_outage = self.state == State::Outage;
        let earlier = if let State::Look { earlier } = self.state { earlier } else { 0 };
        self.state = State::Look { earlier: earlier.saturating_add(1) };
        self.has_looked = true;
        let run = self.current.as_mut()?;
        run.has_seen_outage = was_outage;
        run.seen_try = note.filter(|note| note.is_of(run.due));
        self.begun = run.seen_try.map(|_| run.due);
        let verdict = decide(self.policy, *run, note, has_record, now);
        match verdict {
            Verdict::Done => {
                (self.state, self.owed, self.needs_report) = (State::Settled, None, false);
            }
            // The looks go on, because someone may make up for the run by hand.
            Verdict::Failed => self.needs_report = false,
            Verdict::Begin | Verdict::BeginAfterWait => self.state = State::Queue,
            // A time from the note may only seem to be the latest, because another instance is about to begin a later
            // run. The looks go on then, or this instance would not repeat that run after an interruption.
            Verdict::Refuse(Skip::TooLate) if run.is_own => self.state = State::Settled,
            Verdict::Refuse(_) => {}
        }
        Some(verdict)
    }

    /// Records that the store could not be used. Returns a time that is now missed.
    pub(super) fn note_outage(&mut self, now: SystemTime) -> Option<Skipped> {
        // A program may await the end of its times, so the last one does not sit out an outage without a reason.
        let is_patient = self.upcoming.is_some() || self.begun == self.due();
        let limit = |run: Candidate| {
            if is_patient { self.policy.max_delay } else { run.latest_start(self.policy) }
        };
        let is_over = self.current.is_some_and(|run| run.delay(now) > limit(run));
        self.state = if is_over { State::Settled } else { State::Outage };
        is_over.then(|| self.take_report(Skip::Outage))?
    }

    pub(super) fn is_in_outage(&self) -> bool {
        self.state == State::Outage
    }

    pub(super) fn due(&self) -> Option<SystemTime> {
        self.current.map(|current| current.due)
    }

    /// Whether [`overdue_at`](Self::overdue_at) is known. A process that has just started would show its next time, and
    /// so end the alert for a job that the other instances know to be overdue.
    pub(super) fn is_informed(&self) -> bool {
        self.has_looked || !self.is_new
    }

    /// Returns from when on the job is overdue, unless a run succeeds. That is the first time since the last success.
    /// While that run is under way, it is the time after it, so that a long run raises no alert.
    pub(super) fn overdue_at(&self) -> Option<SystemTime> {
        let is_queuing = self.state == State::Queue;
        let under_way =
            self.attempt.or(self.due().filter(|_| is_queuing).map(|due| (due, self.upcoming)));
        match (self.owed, under_way) {
            (Some(owed), Some((due, next))) if unix_seconds(owed) == unix_seconds(due) => next,
            (owed, _) => owed.or(self.upcoming),
        }
    }

    /// Returns the current time if it has yet to be counted as missed.
    pub(super) fn take_report(&mut self, cause: Skip) -> Option<Skipped> {
        self.due().filter(|_| mem::take(&mut self.needs_report)).map(|due| (due, cause))
    }

    /// Records that a run is reported, and returns whether that is its first report.
    pub(super) fn note_report(&mut self, due: SystemTime) -> bool {
        let kept = [Some(due), self.due(), self.attempt.map(|(due, _)| due)];
        self.reported.retain(|time| kept.contains(&Some(*time)));
        self.reported.insert(due)
    }
}
