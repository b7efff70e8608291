//! The promises of a job: first that it does enough, and then that it does no more than `docs/reference/jobs.md` allows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::{Checked, Facts, RECORD_WAIT, Try, overlap, time_of};
use crate::history::{Entry, Event, JOB, Outcome};
use crate::story::{GLITCH, Id, MAX_SKEW, MINUTE, Options, SECOND};

/// How long an instance may take to notice a change and act on it, with its timeouts and the wait for a late record.
const REACTION: Duration = Duration::from_secs(10);
/// After how many tries without an outcome a run is given up.
const MAX_CRASHES: usize = 5;
/// For how long after a failure, and in up to how many rounds of tries, an instance that is not queued may try a run.
const RETRY_WINDOW: Duration = Duration::from_secs(5 * 60);
const MAX_TRIES: usize = 5;

impl Facts<'_> {
    /// A run without a success is not left alone while an instance could repeat it.
    pub(super) fn check_repetition(&self) -> Checked {
        for (&due, tries) in &self.runs {
            let next =
                time_of(due + self.settings.period.as_secs()).min(self.settings.kind.length());
            for count in 1..=tries.len() {
                let (so_far, last) = (&tries[..count], &tries[count - 1]);
                let crashes = so_far.iter().filter(|it| !self.has_outcome(it)).count();
                if last.outcome == Outcome::Succeeded
                    || crashes >= MAX_CRASHES
                    || self.has_failed(last) && !self.settings.repeats_failed_runs
                    || !self.has_right_clocks(due, next)
                {
                    break;
                }
                let mut until = tries.get(count).map_or(next, |it| it.time.start.min(next));
                if self.has_failed(last) {
                    until = until.min(last.time.end + RETRY_WINDOW);
                }
                let has_tries_left = !self.has_noted_try(due, MAX_TRIES, until);
                let has_to_repeat = |id: Id| {
                    let is_queued = self.instances[id].1.start + MAX_SKEW < time_of(due)
                        && self.is_healthy(id, &(time_of(due)..last.time.end + SECOND));
                    (is_queued || has_tries_left || !self.has_failed(last))
                        && !self.may_overlook(id, due, so_far)
                        && !so_far.iter().any(|it| it.instance == id && self.has_failed(it))
                };
                if let Some((id, at)) = self.find_idle(due, last.time.end..until, has_to_repeat) {
                    return Err((JOB, at, format!("#{id} does not repeat the run of {due}")));
                }
            }
        }
        Ok(())
    }

    /// Whether another instance has made up for the run after this one had found nothing to do for a while. It then looks
    /// at the store ever more rarely.
    fn may_overlook(&self, id: Id, due: u64, tries: &[Try]) -> bool {
        let after_failures = tries.windows(2).filter(|pair| self.has_failed(&pair[0]));
        let pauses = after_failures.map(|pair| (pair[0].time.end, &pair[1]));
        pauses.chain([(time_of(due), &tries[0])]).any(|(since, it)| {
            it.instance != id
                && since.max(self.instances[id].1.start) + REACTION / 2 < it.time.start
        })
    }

    /// A run that has not begun is not left alone while the `catch_up` of an instance covers it.
    pub(super) fn check_catch_up(&self) -> Checked {
        let times = self.times(Duration::ZERO..self.settings.kind.quiet());
        for due in times.filter(|due| !self.runs.contains_key(due)) {
            for (id, (options, _)) in self.instances.iter().enumerate() {
                let covered =
                    time_of(due)..time_of(due) + options.catch_up.min(self.settings.period);
                if !self.has_wrong_clock(None, &covered)
                    && let Some((_, at)) = self.find_idle(due, covered, |it| it == id)
                {
                    return Err((JOB, at, format!("#{id} does not make up for the run of {due}")));
                }
            }
        }
        Ok(())
    }

    /// Returns a healthy instance that `has_to_run`, and by when, if the job stands still for too long in this time.
    fn find_idle(
        &self,
        due: u64,
        time: Range<Duration>,
        has_to_run: impl Fn(Id) -> bool,
    ) -> Option<(Id, Duration)> {
        // Each step of the story may set the take-over back, so only the time between two steps counts.
        let steps = self.story.steps.iter().map(|(at, _)| *at).filter(|at| time.contains(at));
        let edges: Vec<_> = [time.start].into_iter().chain(steps).chain([time.end]).collect();
        edges.windows(2).filter(|edges| edges[0] + REACTION < edges[1]).find_map(|edges| {
            let idle = edges[0] + SECOND / 1_000..edges[0] + self.take_over(edges[0]);
            let could_run = |id: &Id| {
                let too_late = time_of(due) + self.instances[*id].0.once / 2;
                idle.end + MAX_SKEW < edges[1].min(too_late)
                    && self.is_healthy(*id, &idle)
                    && has_to_run(*id)
            };
            let id = (0..self.instances.len()).find(could_run)?;
            let is_busy = self.runs.values().flatten().any(|it| overlap(&it.time, &idle));
            (!is_busy).then_some((id, idle.end))
        })
    }

    /// Returns how long a take-over may last. An instance that was cut off may keep the lock for its ttl: as the holder,
    /// or as the waiter that is handed the lock next.
    fn take_over(&self, at: Duration) -> Duration {
        let recent = at.saturating_sub(MINUTE)..at + SECOND;
        let instances = self.instances.iter().enumerate();
        let cut_off = instances
            .filter(|(id, (_, up))| overlap(up, &recent) && self.is_cut_off(*id, recent.clone()));
        REACTION + cut_off.map(|(_, (options, _))| options.ttl).sum::<Duration>().min(MINUTE)
    }

    pub(super) fn check_silence(&self) -> Checked {
        let reported = self.history.iter().filter_map(|entry| match entry.event {
            Event::Reported { due, .. } => Some(due),
            _ => None,
        });
        let known: BTreeSet<_> = reported.chain(self.runs.keys().copied()).collect();
        for due in self
            .times(Duration::ZERO..self.settings.kind.length())
            .filter(|due| !known.contains(due))
        {
            let time = time_of(due).saturating_sub(MAX_SKEW)..time_of(due) + REACTION;
            let is_witness = |id: &Id| {
                let up = &self.instances[*id].1;
                // A process that crashes cannot report the run that it still waits for.
                // A later run shows that the wait is over, unless a wrong clock has begun it early.
                let mut later = self.runs.range(due..).flat_map(|(_, tries)| tries);
                let has_moved_on = later.any(|it| it.instance == *id && time.start < it.time.start);
                up.start < time.start
                    && time.end < up.end
                    && (has_moved_on || !self.crashed.contains(id))
                    && !self
                        .has_wrong_clock(Some(*id), &(time.start..time.end + self.settings.period))
            };
            if let Some(id) = (0..self.instances.len()).find(is_witness) {
                return Err((
                    JOB,
                    time.end + self.settings.period,
                    format!("#{id} lets {due} pass in silence"),
                ));
            }
        }
        Ok(())
    }

    /// A clock that is ahead for a [`GLITCH`] begins no run. Its record would make all instances skip that time.
    pub(super) fn check_punctuality(&self) -> Checked {
        for (&due, tries) in &self.runs {
            let Try { instance, time, .. } = &tries[0];
            let before = Duration::ZERO..time.start;
            if time.start + MAX_SKEW < time_of(due)
                && !self.has_wrong_clock(Some(*instance), &before)
            {
                return Err((JOB, time.start, format!("{due} runs after a jump of {GLITCH:?}")));
            }
        }
        Ok(())
    }

    pub(super) fn check_order(&self) -> Checked {
        let mut tries: Vec<_> = self
            .runs
            .iter()
            .flat_map(|(due, tries)| tries.iter().map(|it| (it.time.start, *due)))
            .collect();
        tries.sort_unstable();
        for (&(_, before), &(at, due)) in tries.iter().zip(tries.iter().skip(1)) {
            if due < before && self.has_right_clocks(before, at) {
                return Err((JOB, at, format!("the run of {due} comes after that of {before}")));
            }
        }
        Ok(())
    }

    pub(super) fn check_tries(&self) -> Checked {
        for (&due, tries) in &self.runs {
            for (count, this) in tries.iter().enumerate() {
                if let Some(reason) = self.objection(due, &tries[..count], this) {
                    return Err((
                        JOB,
                        this.time.start,
                        format!("#{} begins {due}, although {reason}", this.instance),
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns why a try should not have followed the `earlier` ones of its run.
    fn objection(&self, due: u64, earlier: &[Try], this: &Try) -> Option<&'static str> {
        let (Options { catch_up, once, .. }, up) = &self.instances[this.instance];
        let time = time_of(due) + MAX_SKEW;
        let is_newcomer = up.start > time + *catch_up;
        // An instance that has started after the try before its own was certainly not queued behind that try.
        let begins_round = |pair: &&[Try]| {
            self.has_outcome(&pair[0])
                && pair[0].time.end + SECOND < self.instances[pair[1].instance].1.start
        };
        let rounds = 1 + earlier.windows(2).filter(begins_round).count();
        let grace = if rounds < MAX_TRIES { RETRY_WINDOW + MAX_SKEW * 2 } else { SECOND };
        // Work that fails during a shutdown counts as stopped.
        let is_noted_failure = |it: &Try| {
            self.has_failed(it) && !self.is_stopped_by_program(it) && self.has_outcome(it)
        };
        let failed_before_start = |it: &Try| is_noted_failure(it) && it.time.end + grace < up.start;
        let has_crashed = |it: &&Try| {
            it.outcome == Outcome::Stopped
                && !self.has_failed(it)
                && !self.is_stopped_by_program(it)
        };
        if !self.has_right_clocks(due, this.time.start) {
            None
        } else if earlier.iter().any(|it| it.instance == this.instance && self.has_failed(it)) {
            Some("its work has failed there")
        } else if !self.settings.repeats_failed_runs && earlier.iter().any(is_noted_failure) {
            Some("it has failed, and the job does not repeat failed runs")
        } else if is_newcomer && earlier.is_empty() && !self.was_noted_elsewhere(due, this) {
            Some("it has started after that time")
        } else if is_newcomer && earlier.last().is_some_and(failed_before_start) {
            Some("it has started too late after the failure")
        } else if up.start > time + self.settings.period {
            Some("it has started after the next time")
        } else if this.time.start > time + *once / 2 + RECORD_WAIT + REACTION {
            Some("half of `once` has passed")
        } else if earlier.iter().filter(has_crashed).count() >= MAX_CRASHES {
            Some("it keeps crashing")
        } else {
            None
        }
    }

    /// Whether another instance has noted the run as begun before `this` try. It may have crashed before its work.
    fn was_noted_elsewhere(&self, due: u64, this: &Try) -> bool {
        let field = format!("\"due\":{due}");
        self.history.iter().take_while(|entry| entry.at <= this.time.start).any(|entry| {
            entry.instance != Some(this.instance)
                && matches!(&entry.event, Event::Noted(note) if note.contains(&field))
        })
    }

    /// Whether the note of a run has counted this many tries by then. A try counts even if it ends before its work.
    fn has_noted_try(&self, due: u64, count: usize, until: Duration) -> bool {
        let fields = [format!("\"due\":{due}"), format!("\"tries\":{count},")];
        self.history.iter().take_while(|entry| entry.at <= until).any(|entry| {
            matches!(&entry.event, Event::Noted(note) if fields.iter().all(|it| note.contains(it)))
        })
    }

    /// An instance reports a run a second time only to say how the run has ended there.
    pub(super) fn check_reports(&self) -> Checked {
        let mut has_ended = BTreeMap::new();
        for Entry { at, instance, event } in self.history {
            let Event::Reported { due, is_given_up, .. } = event else { continue };
            let is_last_try = |it: &Try| {
                Some(it.instance) == *instance
                    && it.time.end <= *at
                    && (self.has_failed(it) || it.outcome == Outcome::Succeeded)
            };
            let is_end = *is_given_up
                || self.runs.get(due).is_some_and(|tries| tries.iter().any(is_last_try));
            // A clock that returns from a jump ahead brings its times a second time.
            if *at + MAX_SKEW >= time_of(*due)
                && has_ended
                    .insert((instance, due), is_end)
                    .is_some_and(|had_ended| had_ended || !is_end)
                && self.has_right_clocks(*due, *at)
            {
                return Err((JOB, *at, format!("{due} is reported again")));
            }
        }
        Ok(())
    }

    /// With a wrong clock, the instances disagree about which run is the current one, and a run may begin early.
    pub(super) fn has_right_clocks(&self, due: u64, until: Duration) -> bool {
        let time = time_of(due).saturating_sub(MAX_SKEW)..until;
        let is_early = |due: u64, it: &Try| it.time.start + MAX_SKEW < time_of(due);
        // An instance may still be queued for an early run when its clock is right again.
        let meets_early_run = self.runs.range(due..).any(|(&other, tries)| {
            tries.iter().any(|it| is_early(other, it) && (other == due || overlap(&it.time, &time)))
        });
        !self.has_wrong_clock(None, &time) && !meets_early_run
    }

    /// Work that reaches `max_hold` has failed too.
    pub(super) fn has_failed(&self, it: &Try) -> bool {
        let reaches = |limit| it.time.start + limit <= it.time.end + SECOND / 20;
        it.outcome == Outcome::Failed
            || it.outcome == Outcome::Stopped
                && self.instances[it.instance].0.max_hold.is_some_and(reaches)
    }

    pub(super) fn is_stopped_by_program(&self, it: &Try) -> bool {
        !self.crashed.contains(&it.instance) && self.instances[it.instance].1.end <= it.time.end
    }

    /// Whether the instance was certainly able to note how its try has ended.
    fn has_outcome(&self, it: &Try) -> bool {
        let is_known =
            it.outcome != Outcome::Stopped || self.has_failed(it) || self.is_stopped_by_program(it);
        is_known && self.can_write(it.instance, it.time.end)
    }
}
