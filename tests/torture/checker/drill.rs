//! Checks that a procedure has cost the service a pause, and nothing else.
//!
//! The rules for holders, fences and `once` are those of the torture test, without any tolerance for lost data. The
//! others are about being served. They count only time in which the store was healthy, which means that the probe could
//! write promptly. So a long procedure or a busy machine breaks none of them.
//!
//! The exception is a drill that takes a master away without warning. That may lose its last writes, so the rules allow
//! what the reference admits for such a failover.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::pauses::{Pauses, length};
use super::silence::{self, Comparison};
use super::{Hold, Kind, Rules, Violation, deliveries, fences, hangs, holds};
use crate::history::{Absence, Call, Entry, Event, Key};
use crate::plans::{CLIENTS, OUTAGE_TTL};

/// How much longer than before the procedure a manager may serve no call while the store is healthy.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// How much longer it may take once, when a server leaves requests without a reply. That is the default timeout, by
/// which a manager finds out.
const DETECTION: Duration = Duration::from_secs(1);
/// The longest outage that a manager tolerates by default, however long the `wait` is.
const MAX_OUTAGE: Duration = Duration::from_secs(5);
/// How long a call may wait for a key without a holder. The retries of a release and the polls of a waiter can each be
/// a second apart. A key that is left to expire stays blocked for most of the ttl.
const MAX_BLOCKED: Duration = Duration::from_secs(3);

/// The result of a drill.
#[derive(Debug)]
pub(crate) struct Figures {
    steps: usize,
    served: usize,
    longest_pause: Duration,
    /// The longest time in which the store was healthy, and a manager granted no free lock.
    longest_delay: Duration,
    failed_without_wait: usize,
    /// Includes the calls that a long pause excuses.
    failed_with_wait: usize,
    /// Includes the locks that a long pause excuses.
    lost: usize,
    /// One for each step with a silent server.
    comparisons: Vec<Comparison>,
    /// Whether the store was paused or slow for most of the drill, so that the rules about time have checked little.
    pub(crate) was_overloaded: bool,
    pub(crate) violations: Vec<Violation>,
}

/// Checks the history of a drill, which is sorted by time. `calls` are the kinds of call that the store has.
pub(crate) fn check(history: &[Entry], calls: &[Call]) -> Figures {
    let failovers = failovers(history);
    let fails_over = !failovers.is_empty();
    let rules = Rules { ttl: OUTAGE_TTL, loses_locks: fails_over, failovers: fails_over };
    let comparisons = silence::compare(history);
    let (holds, pauses) = (holds::all(history), Pauses::of(history));
    let (longest_delay, mut violations) = delays(history, &pauses);
    violations.extend(holds::count(&holds, &rules).violations);
    violations.extend(fences::check(history, &rules));
    violations.extend(hangs::check(history));
    violations.extend(deliveries::check(history, rules.loses_locks).1);
    violations.extend(blocked_keys(history, &holds, &pauses));
    violations.extend(history.iter().filter_map(|entry| failed_call(entry, &pauses)));
    violations.extend(history.iter().filter_map(|entry| lost_lock(entry, &pauses)));
    violations.extend(unserved_calls(history, calls));
    violations.extend(comparisons.iter().filter_map(Comparison::violation));
    // A lost release blocks its key, and a lost grant ends its lease, but neither outlasts the ttl.
    violations.retain(|Violation { at, kind, .. }| {
        !matches!(kind, Kind::Blocked | Kind::Lost) || !failovers.iter().any(|it| it.contains(at))
    });
    violations.sort_by_key(|violation| violation.at);

    let count = |is: fn(&Event) -> bool| history.iter().filter(|entry| is(&entry.event)).count();
    let time = |entry: Option<&Entry>| entry.map_or(Duration::ZERO, |entry| entry.at);
    let (began, ended) = (time(history.first()), time(history.last()));
    Figures {
        was_overloaded: began + pauses.healthy_in(&(began..ended)) * 2 < ended,
        steps: count(|event| matches!(event, Event::Faulty { .. })),
        served: count(|event| matches!(event, Event::Served { .. })),
        longest_pause: pauses.longest_around(&(began..ended)),
        longest_delay,
        failed_without_wait: count(Event::is_failure_without_wait),
        failed_with_wait: count(|it| matches!(it, Event::Failed { call, .. } if call.waits())),
        lost: count(|event| matches!(event, Event::Lost { .. })),
        comparisons,
        violations,
    }
}

/// Returns the times in which the writes that a failover has lost can show.
fn failovers(history: &[Entry]) -> Vec<Range<Duration>> {
    let fails_over =
        |entry: &&Entry| matches!(entry.event, Event::Removed { fails_over: true, .. });
    history
        .iter()
        .filter(fails_over)
        .map(|entry| entry.at..entry.at + OUTAGE_TTL + MAX_BLOCKED)
        .collect()
}

/// Returns the longest time for which a client got no free lock from a healthy store, and the times that are too long.
fn delays(history: &[Entry], pauses: &Pauses) -> (Duration, Vec<Violation>) {
    let first_step = history.iter().find(|entry| matches!(entry.event, Event::Faulty { .. }));
    // The longest delay before the first step. On a busy machine, a call can be slow although the probe's write is not.
    let mut usual = Duration::ZERO;
    let mut last_served = [None; CLIENTS];
    let (mut longest, mut violations) = (Duration::ZERO, Vec::new());
    let is_silent = |entry: &&Entry| {
        matches!(
            entry.event,
            Event::Removed { absence: Absence::Silent, .. } | Event::LeaderTransfer
        )
    };
    let silences: Vec<_> = history.iter().filter(is_silent).map(|entry| entry.at).collect();
    // The clients that have had their one pause, each with the start of that silence.
    let mut detected = BTreeSet::new();
    let mut measure = |client: usize, time: Range<Duration>| {
        let (at, delay) = (time.end, pauses.healthy_in(&time));
        if first_step.is_some_and(|step| at < step.at) {
            usual = usual.max(delay);
            return;
        }
        longest = longest.max(delay);
        if delay <= usual + MAX_DELAY {
            return;
        }
        let silence = silences.iter().rfind(|since| (**since..**since + OUTAGE_TTL).contains(&at));
        let is_detection = delay <= usual + MAX_DELAY + DETECTION
            && silence.is_some_and(|since| detected.insert((client, *since)));
        if !is_detection {
            let text =
                format!("client {client} got no free lock of a healthy store for {delay:.1?}");
            violations.push(Violation { at, kind: Kind::Late, text });
        }
    };
    for &Entry { at, ref event } in history {
        match *event {
            Event::Served { client, call: Call::Free, .. } => {
                let last = last_served[client].replace(at);
                measure(client, last.unwrap_or(at)..at);
            }
            // A client that never resumes, or has never begun, is late as well.
            Event::Stopped => {
                for (client, last) in last_served.into_iter().enumerate() {
                    measure(client, last.unwrap_or(history[0].at)..at);
                }
                break;
            }
            _ => {}
        }
    }
    (longest, violations)
}

/// Finds the keys for which a call waited too long while they had no holder.
fn blocked_keys(history: &[Entry], holds: &[Hold], pauses: &Pauses) -> Vec<Violation> {
    let mut waiting = BTreeMap::new();
    let mut violations: BTreeMap<Key, Violation> = BTreeMap::new();
    for &Entry { at, ref event } in history {
        match *event {
            Event::Asked { attempt, key } => {
                waiting.insert(attempt, (key, at));
            }
            Event::Granted { attempt, .. } | Event::Returned { attempt, .. } => {
                let wait = waiting.remove(&attempt).filter(|(_, since)| *since + MAX_BLOCKED < at);
                let Some((key, since)) = wait else { continue };
                let blocked = longest_without_holder(key, since..at, holds, pauses);
                if blocked > MAX_BLOCKED {
                    let text = format!(
                        "lock {key} had no holder for {blocked:.1?}, while {attempt} waited"
                    );
                    violations.entry(key).or_insert(Violation { at, kind: Kind::Blocked, text });
                }
            }
            _ => {}
        }
    }
    violations.into_values().collect()
}

/// Returns the longest part of a wait in which the key had no holder, although the store was healthy.
fn longest_without_holder(
    key: Key,
    wait: Range<Duration>,
    holds: &[Hold],
    pauses: &Pauses,
) -> Duration {
    let (mut longest, mut free_since) = (Duration::ZERO, wait.start);
    for hold in holds.iter().filter(|hold| hold.key == key && hold.from < wait.end) {
        longest = longest.max(pauses.healthy_in(&(free_since..hold.from)));
        free_since = free_since.max(hold.until);
    }
    longest.max(pauses.healthy_in(&(free_since..wait.end)))
}

/// Reports a call that failed although the outage that it tolerates had room for the pauses, and for the manager to
/// resume.
fn failed_call(&Entry { at, ref event }: &Entry, pauses: &Pauses) -> Option<Violation> {
    let Event::Failed { call, began, ref error } = *event else { return None };
    // A call that waits long may have seen many pauses, and only the latest can have ended it.
    let wait = began.max(at.saturating_sub(MAX_OUTAGE))..at;
    let impaired = length(&wait).saturating_sub(pauses.healthy_in(&wait));
    let excused = impaired.max(pauses.longest_around(&wait));
    (call.waits() && excused + MAX_DELAY < MAX_OUTAGE).then(|| {
        let text =
            format!("a call of the kind {call:?} failed in a pause of {excused:.1?}: {error}");
        Violation { at, kind: Kind::Failed, text }
    })
}

/// Reports a lock that was lost although no pause in its last lease reached a fifth of the ttl.
fn lost_lock(&Entry { at, ref event }: &Entry, pauses: &Pauses) -> Option<Violation> {
    let Event::Lost { error } = event else { return None };
    let lease = at.saturating_sub(OUTAGE_TTL)..at;
    let longest = pauses.longest_around(&lease);
    // Reconnecting takes several round trips. If the store was slow for most of the lease, they add much to a pause.
    let limit = if pauses.healthy_in(&lease) < length(&lease) / 2 {
        OUTAGE_TTL / 10
    } else {
        OUTAGE_TTL / 5
    };
    (longest < limit).then(|| {
        let text = format!("after a pause of {longest:.1?}: {error}");
        Violation { at, kind: Kind::Lost, text }
    })
}

/// Finds the kinds of call that were not served both before the first step and after the last. Without this rule, a
/// service that does nothing would pass.
fn unserved_calls(history: &[Entry], calls: &[Call]) -> Vec<Violation> {
    let at = history.last().map_or(Duration::ZERO, |entry| entry.at);
    let violation = |text| Violation { at, kind: Kind::Unserved, text };
    let first = history.iter().position(|entry| matches!(entry.event, Event::Faulty { .. }));
    let last = history.iter().rposition(|entry| matches!(entry.event, Event::Healed { .. }));
    let Some((first, last)) = first.zip(last) else {
        return vec![violation("the procedure took no step".to_owned())];
    };
    let mut violations = Vec::new();
    for (when, part) in [("before", &history[..first]), ("after", &history[last..])] {
        let served = served(part);
        for call in calls.iter().filter(|call| !served.contains(call)) {
            violations.push(violation(format!(
                "no call of the kind {call:?} was served {when} the procedure"
            )));
        }
        if !part.iter().any(|entry| matches!(entry.event, Event::Probed { .. })) {
            violations.push(violation(format!("the probe could not write {when} the procedure")));
        }
    }
    violations
}

/// Returns the kinds of call that were served.
pub(crate) fn served(history: &[Entry]) -> BTreeSet<Call> {
    let call = |entry: &Entry| match entry.event {
        Event::Served { call, .. } => Some(call),
        _ => None,
    };
    history.iter().filter_map(call).collect()
}

impl Figures {
    /// The head of the table in `docs/maintainers/torture.md`.
    pub(crate) const HEAD: &str = "\
        | drill | steps | calls served | longest pause | longest delay | failed without `wait` | failed with `wait` \
        | locks lost | violations |\n\
        | --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |";

    /// The head of the table that compares silent servers with dead ones.
    pub(crate) const SILENCE_HEAD: &str = Comparison::HEAD;

    /// Returns the cells of the rows of that table, after the name of the drill.
    pub(crate) fn silence_cells(&self) -> impl Iterator<Item = String> {
        self.comparisons.iter().map(Comparison::cells)
    }

    /// Returns the cells of a row of the first table, after the name of the drill.
    pub(crate) fn cells(&self) -> String {
        let Self { steps, served, failed_without_wait, failed_with_wait, lost, .. } = self;
        let (pause, delay) = (self.longest_pause.as_secs_f64(), self.longest_delay.as_secs_f64());
        format!(
            "| {steps} | {served} | {pause:.1} s | {delay:.1} s | {failed_without_wait} | {failed_with_wait} \
             | {lost} | {} |",
            self.violations.len()
        )
    }
}
