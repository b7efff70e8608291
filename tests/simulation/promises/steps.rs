//! **Once a run has begun, each of its steps ends exactly once,** through deployments and short outages.
//!
//! Here, a *step* is a call with `once` inside a run, and a *try* is what one instance does of a run. The promise has
//! these exceptions:
//!
//! - An instance crashes during a try or in the minute before, or drops its job. That can cut a step in half, and leave
//!   its lock busy.
//! - The run reaches its `max_hold`.
//! - The outages during a try add up to almost the job's ttl. The try then loses a lock, or has no time left to wait.
//! - A shutdown cuts the first step of a try, which begins however little time is left.
//! - An instance shuts down during an outage, and so cannot write the record of its last step.
//! - A shutdown has stopped the run, and no instance is up before the next run is due. The remaining steps are then
//!   missing, but none is cut or repeated. `check_repetition` checks that an instance that is up takes over.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Checked, Facts, Try, overlap};
use crate::history::{Body, Event, JOB, Outcome, STEP, STEPS};
use crate::story::{Exit, Kind, MINUTE, SECOND};

/// How much longer than a fault a try may be held up by it: for timeouts, and for the retry of a release.
const AFTERMATH: Duration = Duration::from_secs(3);

impl Facts<'_> {
    pub(super) fn check_steps(&self) -> Checked {
        if self.settings.kind != Kind::Steps {
            return Ok(());
        }
        let mut ends = BTreeMap::<_, Vec<_>>::new();
        let mut before_first_end = BTreeSet::new(); // the instances whose try has not ended a step yet
        for entry in self.history {
            match (entry.instance, &entry.event) {
                (Some(id), Event::Began(Body { keys: [JOB], .. })) => {
                    before_first_end.insert(id);
                }
                (Some(id), &Event::Ended(Body { keys: [STEP], once, .. }, outcome)) => {
                    let is_first = before_first_end.remove(&id);
                    let is_shutting_down = entry.at > self.instances[id].1.end;
                    if !(is_first && is_shutting_down && outcome == Outcome::Stopped) {
                        ends.entry(once).or_default().push(outcome);
                    }
                }
                _ => {}
            }
        }
        let mut checked = 0;
        for (&due, tries) in &self.runs {
            if tries.iter().any(|it| self.is_exception(it)) {
                continue;
            }
            checked += 1;
            let last = &tries[tries.len() - 1];
            if last.outcome == Outcome::Failed {
                return Err((JOB, last.time.end, format!("a lock makes the run of {due} fail")));
            }
            let may_lack_steps =
                last.outcome == Outcome::Stopped && self.is_stopped_by_program(last);
            for position in 0..STEPS {
                match ends.get(&Body::step(due, position).once).map(Vec::as_slice) {
                    Some([Outcome::Succeeded]) => {}
                    None if may_lack_steps => {}
                    ends => {
                        let what =
                            format!("step {position} of the run of {due} ends with {ends:?}");
                        return Err((STEP, last.time.end, what));
                    }
                }
            }
        }
        // Otherwise, exceptions that are too wide would leave nothing to check.
        assert!(
            checked > 4,
            "SEEDS={} has only {checked} runs without an exception",
            self.story.seed
        );
        Ok(())
    }

    fn is_exception(&self, it: &Try) -> bool {
        let (options, up) = &self.instances[it.instance];
        // The locks of an instance that was cut off may still be busy when this try begins.
        let recent = it.time.start.saturating_sub(MINUTE)..it.time.end + SECOND;
        let is_cut_off = |id: usize| {
            let end = self.instances[id].1.end;
            recent.contains(&end)
                && (self.crashed.contains(&id)
                    || self
                        .store_faults(id, end.saturating_sub(AFTERMATH)..end + SECOND * 11)
                        .next()
                        .is_some())
        };
        let is_dropped =
            matches!(options.exit, Exit::DropJob(_)) && overlap(&it.time, &(up.end..up.end));
        let reaches_max_hold = it.outcome == Outcome::Stopped && self.has_failed(it);
        let outages =
            self.store_faults(it.instance, it.time.start.saturating_sub(AFTERMATH)..it.time.end);
        let outage: Duration =
            outages.map(|(_, _, during)| during.end.saturating_sub(during.start) + AFTERMATH).sum();
        (0..self.instances.len()).any(is_cut_off)
            || is_dropped
            || reaches_max_hold
            || outage >= options.ttl
    }
}
