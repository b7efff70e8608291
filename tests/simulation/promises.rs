//! Checks the promises of the documentation on a history. It knows the story, and nothing of the runtime.
//!
//! Each exception below is one that the reference admits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crate::fleet::START;
use crate::history::{Body, COUPON, Entry, Event, JOB, LEADER, Outcome};
use crate::story::{
    Fault, GLITCH, Id, Kind, Load, MAX_SKEW, Options, PAUSE, SECOND, Settings, Step, Story,
};

/// How long a run may wait for its repetition: the ttl of a dead holder, that of a waiter that was handed the lock just
/// as it was cut off, and some seconds for noticing.
const TAKE_OVER: Duration = Duration::from_secs(30 + 30 + 15);
/// After how many tries without an outcome a run is given up.
const MAX_CRASHES: usize = 5;

/// The first place at which a history breaks a promise.
pub(crate) struct Breach {
    pub(crate) promise: &'static str,
    pub(crate) what: String,
    /// The key and the time of the events that show it.
    pub(crate) key: &'static str,
    pub(crate) at: Duration,
}

/// The key, the time and the description of a breach.
type Checked = Result<(), (&'static str, Duration, String)>;

pub(crate) fn check(story: &Story, history: &[Entry]) -> Vec<Breach> {
    let facts = Facts::gather(story, history);
    let results = [
        ("no two bodies overlap", facts.check_exclusion()),
        ("work that is done does not run again", facts.check_once()),
        ("a run that has begun is repeated", facts.check_repetition()),
        ("each time has a run or a report", facts.check_silence()),
        ("no run begins early", facts.check_punctuality()),
        ("jobs and leaders go on", facts.check_loops()),
        ("the service recovers", facts.check_recovery()),
        ("no instance starves", facts.check_fairness()),
    ];
    let breach = |(promise, result): (_, Checked)| {
        result.err().map(|(key, at, what)| Breach { promise, what, key, at })
    };
    results.into_iter().filter_map(breach).collect()
}

/// A history, with its beginnings and ends paired up.
struct Facts<'a> {
    settings: Settings,
    story: &'a Story,
    history: &'a [Entry],
    /// The instances, by their ids. An instance is up until its shutdown begins.
    instances: Vec<(Options, Range<Duration>)>,
    faults: Vec<(Option<Id>, Fault, Range<Duration>)>,
    /// The tries of each run of the job, by its Unix time.
    runs: BTreeMap<u64, Vec<Try>>,
}

struct Try {
    instance: Id,
    time: Range<Duration>,
    outcome: Outcome,
}

fn overlap(a: &Range<Duration>, b: &Range<Duration>) -> bool {
    a.start <= b.end && b.start <= a.end
}

fn time_of(due: u64) -> Duration {
    Duration::from_secs(due.saturating_sub(START))
}

impl<'a> Facts<'a> {
    fn gather(story: &'a Story, history: &'a [Entry]) -> Self {
        let end = story.settings.kind.length();
        let (mut instances, mut faults) = (Vec::new(), Vec::new());
        let mut runs = BTreeMap::<_, Vec<Try>>::new();
        for &Entry { at, instance, ref event } in history {
            match *event {
                Event::Step(Step::Start(_, options)) => instances.push((options, at..end)),
                Event::Step(Step::Stop(id) | Step::Crash(id)) => instances[id].1.end = at,
                Event::Step(Step::Break(target, fault)) => faults.push((target, fault, at..end)),
                Event::Step(Step::Mend(target, fault)) => {
                    let is_open =
                        |it: &&mut (_, _, Range<_>)| (it.0, it.1, it.2.end) == (target, fault, end);
                    faults.iter_mut().find(is_open).unwrap().2.end = at;
                }
                Event::Began(Body { keys: [JOB], once: Some(due), .. }) => {
                    let (instance, outcome) = (instance.unwrap(), Outcome::Stopped);
                    runs.entry(due).or_default().push(Try { instance, time: at..end, outcome });
                }
                Event::Ended(Body { keys: [JOB], once: Some(due), .. }, outcome) => {
                    let last = runs.get_mut(&due).unwrap().last_mut().unwrap();
                    (last.time.end, last.outcome) = (at, outcome);
                }
                _ => {}
            }
        }
        Self { settings: story.settings, story, history, instances, faults, runs }
    }

    /// Whether an instance is up, and has no fault, for all of this time.
    fn is_healthy(&self, id: Id, time: &Range<Duration>) -> bool {
        let up = &self.instances[id].1;
        let is_hit = |(target, _, during): &(Option<Id>, _, _)| {
            target.is_none_or(|target| target == id) && overlap(during, time)
        };
        up.start <= time.start && time.end <= up.end && !self.faults.iter().any(is_hit)
    }

    /// Whether the clock of this instance, or of any, is wrong for more than a glitch during this time.
    fn has_wrong_clock(&self, id: Option<Id>, time: &Range<Duration>) -> bool {
        self.faults.iter().any(|(target, fault, during)| {
            // A job believes a jump, and also the jump back, only after ten seconds.
            let during = during.start..during.end + SECOND * 11;
            let is_wrong = matches!(fault, Fault::Clock { is_glitch: false, .. });
            is_wrong && (id.is_none() || id == *target) && overlap(&during, time)
        })
    }

    /// Returns the scheduled Unix times within this part of the story.
    fn times(&self, part: Range<Duration>) -> impl Iterator<Item = u64> {
        let period = self.settings.period.as_secs();
        (1..)
            .map(move |n| START + n * period)
            .take_while(move |due| time_of(*due) < part.end)
            .filter(move |due| time_of(*due) >= part.start)
    }

    fn has_succeeded(&self, due: u64) -> bool {
        self.runs
            .get(&due)
            .is_some_and(|tries| tries.iter().any(|it| it.outcome == Outcome::Succeeded))
    }

    fn check_exclusion(&self) -> Checked {
        let mut running = Vec::<Body>::new();
        for Entry { at, event, .. } in self.history {
            match event {
                Event::Began(body) => {
                    if body.once.is_some() && running.contains(body) {
                        return Err((body.keys[0], *at, format!("{body:?} runs twice at once")));
                    }
                    running.push(*body);
                    for key in body.keys {
                        let holders = running.iter().filter(|other| other.keys.contains(key));
                        if holders.clone().any(|it| (it.permits as usize) < holders.clone().count())
                        {
                            return Err((key, *at, format!("{key} has too many holders")));
                        }
                    }
                }
                Event::Ended(body, _) => {
                    running.swap_remove(running.iter().position(|other| other == body).unwrap());
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Work runs again only if its instance could not write the record.
    fn check_once(&self) -> Checked {
        let (mut recorded, mut succeeded) = (BTreeSet::new(), BTreeMap::new());
        for Entry { at, instance, event } in self.history {
            match event {
                Event::Recorded(key) => drop(recorded.insert(key)),
                Event::Ended(body @ Body { once: Some(_), .. }, Outcome::Succeeded) => {
                    succeeded.insert(body.record(), (instance.unwrap(), *at));
                }
                Event::Began(body @ Body { once: Some(_), .. }) => {
                    let could_record =
                        |(id, done): &(Id, Duration)| self.is_healthy(*id, &(*done..*at));
                    if body.record().is_some_and(|key| recorded.contains(&key))
                        || succeeded.get(&body.record()).is_some_and(could_record)
                    {
                        return Err((body.keys[0], *at, format!("{body:?} runs again")));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A run without a success is not left alone for [`TAKE_OVER`], while an instance could repeat it.
    fn check_repetition(&self) -> Checked {
        for (&due, tries) in &self.runs {
            let next = (time_of(due) + self.settings.period).min(self.settings.kind.length());
            let stopped = tries.iter().filter(|it| it.outcome == Outcome::Stopped).count();
            // Without the permission for values, an instance cannot learn that a run has begun. With a wrong clock, the
            // instances disagree about which run is the current one, and a run may even begin before its time.
            if self.has_succeeded(due)
                || stopped >= MAX_CRASHES
                || !self.settings.may_use_values
                || self.has_wrong_clock(None, &(time_of(due).saturating_sub(MAX_SKEW)..next))
                || tries[0].time.start + MAX_SKEW < time_of(due)
            {
                continue;
            }
            // Work that reaches `max_hold` has failed too.
            let has_failed = |id: Id| {
                let limit = self.instances[id].0.max_hold.unwrap_or(Duration::MAX);
                let was_too_long =
                    |it: &Try| it.time.end.saturating_sub(it.time.start) + SECOND * 15 >= limit;
                tries.iter().any(|it| {
                    it.instance == id && (it.outcome == Outcome::Failed || was_too_long(it))
                })
            };
            let idle = tries[tries.len() - 1].time.end..next.saturating_sub(MAX_SKEW);
            // Each step of the story may set the take-over back, so only the time between two steps counts.
            let steps = self.story.steps.iter().map(|(at, _)| *at).filter(|at| idle.contains(at));
            let edges: Vec<_> = [idle.start].into_iter().chain(steps).chain([idle.end]).collect();
            for edges in edges.windows(2).filter(|edges| edges[0] + TAKE_OVER < edges[1]) {
                let time = edges[0] + SECOND..edges[0] + TAKE_OVER;
                let is_busy = self.runs.values().flatten().any(|it| overlap(&it.time, &time));
                let could_run = |id: &Id| self.is_healthy(*id, &time) && !has_failed(*id);
                if let Some(id) = (0..self.instances.len()).find(could_run).filter(|_| !is_busy) {
                    return Err((JOB, time.end, format!("#{id} does not repeat the run of {due}")));
                }
            }
        }
        Ok(())
    }

    fn check_silence(&self) -> Checked {
        let reported = self.history.iter().filter_map(|entry| match entry.event {
            Event::Reported(due, _) => Some(due),
            _ => None,
        });
        let known: BTreeSet<_> = reported.chain(self.runs.keys().copied()).collect();
        for due in self.times(Duration::ZERO..self.settings.kind.length()) {
            // An instance may try to make the run up until the next one is due, and report it only then.
            let time = time_of(due).saturating_sub(MAX_SKEW)
                ..time_of(due) + self.settings.period + SECOND * 15;
            let is_witness = |(id, (_, up)): &(Id, &(Options, Range<Duration>))| {
                // An instance that stops while it is queued behind another's run does not report its own. That excuses
                // only this time: if the instance lives for another period, the next time has to be known.
                let period = self.settings.period;
                let is_in_the_way = |it: &Try| {
                    it.instance != *id && it.time.start < time.end && up.end <= it.time.end
                };
                let owes_no_later_report =
                    known.contains(&(due + period.as_secs())) || up.end < time.end + period;
                let may_be_queued =
                    owes_no_later_report && self.runs.values().flatten().any(is_in_the_way);
                up.start < time.start
                    && time.end < up.end
                    && !may_be_queued
                    && !self.has_wrong_clock(Some(*id), &time)
            };
            if !known.contains(&due)
                && let Some((id, _)) = self.instances.iter().enumerate().find(is_witness)
            {
                return Err((JOB, time.end, format!("#{id} lets {due} pass in silence")));
            }
        }
        Ok(())
    }

    /// A clock that is ahead for a [`GLITCH`] begins no run. Its record would make all instances skip that time.
    fn check_punctuality(&self) -> Checked {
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

    fn check_loops(&self) -> Checked {
        self.history.iter().try_for_each(|entry| match &entry.event {
            Event::LoopEnded(key, how) => {
                Err((*key, entry.at, format!("the {key} ends with {how}")))
            }
            _ => Ok(()),
        })
    }

    fn check_recovery(&self) -> Checked {
        let Settings { kind, period, .. } = self.settings;
        let calm = kind.recovered()..kind.length();
        let mut leaders = 0;
        let mut served = BTreeSet::new();
        for Entry { at, instance, event } in self.history {
            match event {
                Event::Began(Body { keys: [LEADER], .. }) if *at < calm.start => leaders += 1,
                Event::Ended(Body { keys: [LEADER], .. }, _) if *at < calm.end => leaders -= 1,
                Event::Began(Body { keys: [JOB | LEADER], .. }) => {}
                Event::Began(_) if calm.contains(at) => drop(served.insert(instance.unwrap())),
                Event::NotServed(key, "failed") if calm.contains(at) => {
                    return Err((key, *at, "a call fails".into()));
                }
                Event::LeftLocked(key) => {
                    return Err((COUPON, *at, format!("{key} has no holder")));
                }
                _ => {}
            }
        }
        if leaders != 1 {
            return Err((LEADER, calm.end, "no instance leads throughout".into()));
        }
        let is_lost = |due: &u64| !self.has_succeeded(*due);
        if let Some(due) = self.times(calm.start..calm.end.saturating_sub(period)).find(is_lost) {
            return Err((JOB, time_of(due) + period, format!("the run of {due} does not succeed")));
        }
        let healthy = || (0..self.instances.len()).filter(|id| self.is_healthy(*id, &calm));
        // Instances with a longer `wait` can lengthen the queue until this one always gives up its position.
        let is_outwaited = |id: &Id| {
            let Options { is_hot, wait, .. } = self.instances[*id].0;
            let keeps_position = is_hot && !self.has_no_call_at_times(*id, &calm);
            kind == Kind::Rush
                && !keeps_position
                && healthy().any(|it| self.instances[it].0.wait > wait)
        };
        match healthy().find(|id| !served.contains(id) && !is_outwaited(id)) {
            Some(id) => Err((COUPON, calm.end, format!("#{id} serves no call"))),
            None => Ok(()),
        }
    }

    /// No instance with `hot` goes without a body for three seconds, in each of which the others run many. A plain
    /// call has its own place in the queue, and fails by design if that queue is longer than its `wait`.
    fn check_fairness(&self) -> Checked {
        if self.settings.kind != Kind::Rush {
            return Ok(());
        }
        let mut by_second = BTreeMap::<u64, Vec<Id>>::new();
        for Entry { at, instance, event } in self.history {
            if let Event::Began(Body { keys: [COUPON], .. }) = event {
                by_second.entry(at.as_secs()).or_default().extend(instance);
            }
        }
        for first in 0..self.settings.kind.length().as_secs() {
            let time = Duration::from_secs(first)..Duration::from_secs(first + 3);
            let starves = |id: &Id| {
                let serves_others = |second| {
                    by_second
                        .get(&second)
                        .is_some_and(|served| served.len() >= 50 && !served.contains(id))
                };
                let is_hot = self.instances[*id].0.is_hot;
                is_hot
                    && self.is_healthy(*id, &time)
                    && (first..first + 3).all(serves_others)
                    && !self.has_no_call_at_times(*id, &time)
            };
            if let Some(id) = (0..self.instances.len()).find(starves) {
                return Err((COUPON, time.end, format!("#{id} serves no call for three seconds")));
            }
        }
        Ok(())
    }

    /// Whether all callers of an instance pause at once after a failure. With no call left, it leaves the store's queue.
    fn has_no_call_at_times(&self, id: Id, time: &Range<Duration>) -> bool {
        let Load::Callers(count) = self.instances[id].0.load else { return false };
        let is_failure = |entry: &&Entry| {
            matches!(entry.event, Event::NotServed(..))
                && entry.instance == Some(id)
                && time.contains(&entry.at)
        };
        let failures: Vec<_> = self.history.iter().filter(is_failure).map(|it| it.at).collect();
        // A call leaves the line of `hot` for its last try, one round trip before it fails.
        let absence = PAUSE + self.settings.latency * 4;
        failures.windows(count as usize).any(|all| all[all.len() - 1] < all[0] + absence)
    }
}
