//! Checks the promises of the documentation on a history. It knows the story, and nothing of the runtime.
//!
//! Each exception below is one that the reference admits. The promises that only a job makes are in [`job`] and
//! [`steps`].

mod job;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crate::fleet::START;
use crate::history::{Body, COUPON, Entry, Event, JOB, LEADER, Outcome};
use crate::story::{Fault, Id, Kind, Load, MINUTE, Options, PAUSE, SECOND, Settings, Step, Story};

/// For how long a job waits for a late record. An instance that reaches the store writes its record within that time.
const RECORD_WAIT: Duration = Duration::from_secs(3);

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
        ("each step of a run ends exactly once", facts.check_steps()),
        ("a run is made up within `catch_up`", facts.check_catch_up()),
        ("runs begin in order", facts.check_order()),
        ("a run has no more tries than the rules allow", facts.check_tries()),
        ("an instance reports a run once", facts.check_reports()),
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
    crashed: BTreeSet<Id>,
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
        let mut crashed = BTreeSet::new();
        let mut runs = BTreeMap::<_, Vec<Try>>::new();
        for &Entry { at, instance, ref event } in history {
            match *event {
                Event::Step(Step::Start(_, options)) => instances.push((options, at..end)),
                Event::Step(Step::Stop(id)) => instances[id].1.end = at,
                Event::Step(Step::Crash(id)) => {
                    instances[id].1.end = at;
                    crashed.insert(id);
                }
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
        Self { settings: story.settings, story, history, instances, crashed, faults, runs }
    }

    /// Whether an instance is up, and has no fault, for all of this time.
    fn is_healthy(&self, id: Id, time: &Range<Duration>) -> bool {
        let up = &self.instances[id].1;
        let is_hit = |(target, _, during): &(Option<Id>, _, _)| {
            target.is_none_or(|target| target == id) && overlap(during, time)
        };
        up.start <= time.start && time.end <= up.end && !self.faults.iter().any(is_hit)
    }

    /// Returns the faults between an instance and the store during this time.
    fn store_faults(
        &self,
        id: Id,
        time: Range<Duration>,
    ) -> impl Iterator<Item = &(Option<Id>, Fault, Range<Duration>)> {
        self.faults.iter().filter(move |(target, fault, during)| {
            !matches!(fault, Fault::Clock { .. })
                && target.is_none_or(|target| target == id)
                && overlap(during, &time)
        })
    }

    /// Whether a crash or a fault of the store hits an instance during this time.
    fn is_cut_off(&self, id: Id, time: Range<Duration>) -> bool {
        self.crashed.contains(&id) && time.contains(&self.instances[id].1.end)
            || self.store_faults(id, time).next().is_some()
    }

    /// Whether the requests that an instance makes at this moment reach the store.
    fn can_write(&self, id: Id, at: Duration) -> bool {
        !self.is_cut_off(id, at.saturating_sub(SECOND)..at + SECOND / 10)
    }

    /// Whether the clock of this instance, or of any, is wrong for more than a glitch during this time.
    fn has_wrong_clock(&self, id: Option<Id>, time: &Range<Duration>) -> bool {
        self.faults.iter().any(|(target, fault, during)| {
            let is_wrong = matches!(fault, Fault::Clock { is_glitch: false, .. });
            is_wrong
                && (id.is_none() || id == *target)
                && overlap(&(during.start..self.clock_settles_at(*target, during.end)), time)
        })
    }

    /// Returns the latest time at which a job resumes after its clock has jumped back at `corrected`. The job pauses
    /// for ten to twenty seconds. If the clock jumps again during that pause, the pause can start over.
    fn clock_settles_at(&self, id: Option<Id>, corrected: Duration) -> Duration {
        let pause = corrected..corrected + SECOND * 21;
        let next_jump = self.faults.iter().find(|(target, fault, during)| {
            *target == id
                && matches!(fault, Fault::Clock { .. })
                && overlap(during, &pause)
                // Skip the fault that ended at `corrected`. `overlap` includes the end points, so that fault would
                // otherwise match again, and the recursion would never end.
                && corrected < during.end
        });
        next_jump.map_or(pause.end, |(_, _, during)| self.clock_settles_at(id, during.end))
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

    /// Work runs again only if the store cannot know of its success.
    fn check_once(&self) -> Checked {
        let (mut recorded_until, mut succeeded) = (BTreeMap::new(), BTreeMap::new());
        // The time of each key's last grant, if that came before its record. A holder looks for the record when it gets
        // the lock, and cannot see one that arrives between then and the start of its work.
        let mut early_grants = BTreeMap::new();
        for &Entry { at, instance, ref event } in self.history {
            match event {
                Event::Granted(key) => {
                    early_grants.insert(key, (!recorded_until.contains_key(key)).then_some(at));
                }
                Event::Recorded(key, keep) => drop(recorded_until.insert(key, at + *keep)),
                Event::Step(Step::Evict) => {
                    for until in recorded_until.values_mut() {
                        *until = at;
                    }
                }
                Event::Ended(body @ Body { once: Some(_), .. }, Outcome::Succeeded) => {
                    succeeded.insert(body.record(), (instance.unwrap(), at));
                }
                Event::Began(body @ Body { once: Some(due), .. }) => {
                    let Some(&(id, done)) = succeeded.get(&body.record()) else { continue };
                    let has_note = body.keys == [JOB] && self.has_right_clocks(*due, at);
                    let key = body.record().unwrap();
                    let is_excused = match recorded_until.get(&key) {
                        Some(until) if *until <= at => !(has_note && self.can_write(id, done)),
                        Some(_) => early_grants[&key].is_some_and(|granted| {
                            self.may_lack_record(id, done..granted, has_note)
                        }),
                        None => self.may_lack_record(id, done..at, has_note),
                    };
                    if !is_excused {
                        return Err((body.keys[0], at, format!("{body:?} runs again")));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether an instance whose work has succeeded at the start of this time may still owe the record at its end.
    fn may_lack_record(&self, id: Id, time: Range<Duration>, is_awaited: bool) -> bool {
        // The retries end with the process, or after ten minutes.
        let last_retry =
            time.end.min(self.instances[id].1.end).min(time.start + MINUTE * 10).max(time.start);
        let is_excuse = |(target, fault, during): &(Option<Id>, Fault, Range<Duration>)| {
            // After an outage for all instances, the wait for a late record begins only when the store is back.
            let stops_all =
                target.is_none() && matches!(fault, Fault::Down | Fault::Silent | Fault::ReadOnly);
            !(is_awaited
                && stops_all
                && last_retry == time.end
                && during.start + SECOND * 10 < time.end)
        };
        let last_retries = last_retry.saturating_sub(RECORD_WAIT)..last_retry;
        !self.can_write(id, time.start)
            && (last_retry < time.start + SECOND
                || self.store_faults(id, last_retries).any(is_excuse))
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
        let is_lost = |due: &u64| !self.has_succeeded(*due);
        if let Some(due) = self.times(calm.start..calm.end.saturating_sub(period)).find(is_lost) {
            return Err((JOB, time_of(due) + period, format!("the run of {due} does not succeed")));
        }
        if !kind.has_callers() {
            return Ok(());
        }
        if leaders != 1 {
            return Err((LEADER, calm.end, "no instance leads throughout".into()));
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
                    && !self.starts_placeholder(*id, &time)
            };
            if let Some(id) = (0..self.instances.len()).find(starves) {
                return Err((COUPON, time.end, format!("#{id} serves no call for three seconds")));
            }
        }
        Ok(())
    }

    /// Whether `time` includes the first call that has failed since the instance's last body. That call gives up the
    /// instance's position in the store's queue, and the placeholder of `hot` joins at the end. Later failures are no
    /// excuse, because the placeholder keeps its position.
    fn starts_placeholder(&self, id: Id, time: &Range<Duration>) -> bool {
        let own = self.history.iter().filter(|it| it.instance == Some(id) && it.at < time.end);
        let first_failure = own
            .rev()
            .take_while(|it| !matches!(it.event, Event::Began(Body { keys: [COUPON], .. })))
            .filter(|it| matches!(it.event, Event::NotServed(COUPON, _)))
            .last();
        first_failure.is_some_and(|it| time.contains(&it.at))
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
