//! Checks that slow servers have made calls slow, and nothing else.
//!
//! The history is cut where each step begins, so a step also answers for the time after its recovery.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::{Kind, Rules, Violation, deliveries, fences, hangs, holds};
use crate::history::{Call, Entry, Event};
use crate::millis;

/// How long after the servers have recovered the calls have to be served as before.
pub(crate) const RECOVERY: Duration = Duration::from_secs(5);
/// For how long the calls are timed then.
pub(crate) const MEASURING: Duration = Duration::from_secs(3);
/// By how much a manager's median call may then be slower than before the first step. This leaves room for a busy
/// machine, but not for a timeout.
pub(crate) const MARGIN: Duration = millis(500);
/// The most connections to one server, and the most logins, that a step may cost for each manager.
const HANDFUL: u64 = 5;

/// The result of one step.
#[derive(Debug, Default)]
pub(crate) struct StepFigures {
    pub(crate) name: String,
    served: usize,
    /// The median time to get a free key while the servers were slow.
    median: Option<Duration>,
    connections: u64,
    logins: Option<u64>,
    /// Their times count from the beginning of the step.
    pub(crate) violations: Vec<Violation>,
}

/// Checks the history of a drill, which is sorted by time. `calls` are the kinds of call in its plan.
///
/// Returns the figures of each step. The time before the first one is included only if it has a violation.
pub(crate) fn check(history: &[Entry], calls: &[Call]) -> Vec<StepFigures> {
    // The ttl matters only where locks may be lost.
    let rules = Rules { ttl: Duration::ZERO, loses_locks: false, failovers: false };
    let mut violations = holds::count(&holds::all(history), &rules).violations;
    violations.extend(fences::check(history, &rules));
    violations.extend(hangs::check(history));
    violations.extend(deliveries::check(history, rules.loses_locks).1);
    violations.extend(failures(history));

    let mut parts = history.chunk_by(|_, next| !matches!(next.event, Event::Faulty { .. }));
    let before = parts.next().unwrap_or_default();
    let usual = median(served(before, Call::Free).map(|(_, time)| time)).unwrap_or_default();
    let mut steps = Vec::new();
    for part in parts.rev() {
        let (began, mut step) = (part[0].at, check_step(part, history, calls, usual));
        step.violations.extend(violations.extract_if(.., |violation| violation.at >= began));
        for violation in &mut step.violations {
            violation.at = violation.at.saturating_sub(began);
        }
        steps.push(step);
    }
    let everything = Duration::ZERO..Duration::MAX;
    violations.extend(unserved(before, calls, &everything));
    if steps.is_empty() {
        let text = "no step was taken".to_owned();
        violations.push(Violation { at: Duration::ZERO, kind: Kind::Unserved, text });
    }
    if !violations.is_empty() {
        let name = "0: before the first step".to_owned();
        steps.push(StepFigures { name, violations, ..StepFigures::default() });
    }
    steps.reverse();
    steps
}

/// Finds the failed calls, the lost locks and the overtaken waiters.
fn failures(history: &[Entry]) -> impl Iterator<Item = Violation> {
    let (mut terms, mut last_served) = (0, BTreeMap::new());
    history.iter().filter_map(move |&Entry { at, ref event }| {
        let (kind, text) = match *event {
            Event::Lost { ref error } => (Kind::Lost, error.clone()),
            Event::Served { call: Call::Leader, .. } => {
                terms += 1;
                (terms > 1).then(|| (Kind::Lost, "the leader has lost its lock".to_owned()))?
            }
            Event::Failed { call, began, ref error } => {
                let kind = if call == Call::Wait { Kind::Waiter } else { Kind::Failed };
                (kind, format!("{call:?} after {:.1?}: {error}", at.saturating_sub(began)))
            }
            Event::Dequeued { key, position } => {
                let other = last_served.insert(key, position).filter(|other| *other > position)?;
                (Kind::Waiter, format!("waiter {other} has overtaken waiter {position}"))
            }
            _ => return None,
        };
        Some(Violation { at, kind, text })
    })
}

/// Checks the part of the history that belongs to one step. `usual` is the time to get a free key from quick servers.
fn check_step(part: &[Entry], history: &[Entry], calls: &[Call], usual: Duration) -> StepFigures {
    let mut step = StepFigures::default();
    let (began, mut healed) = (part[0].at, part[0].at);
    for &Entry { at, ref event } in part {
        match *event {
            Event::Faulty { fault, ref what, .. } => step.name = format!("{fault}: {what}"),
            Event::Healed { .. } => healed = at,
            Event::Served { .. } => step.served += 1,
            Event::Counted { managers, connections, logins } => {
                (step.connections, step.logins) = (connections, logins);
                // One more manager connects during the step.
                let limit = HANDFUL * (managers as u64 + 1);
                for (count, what) in [(Some(connections), "connections"), (logins, "logins")] {
                    if let Some(count) = count.filter(|count| *count > limit) {
                        let text = format!("{count} new {what}, where {limit} are allowed");
                        step.violations.push(Violation { at, kind: Kind::Reconnects, text });
                    }
                }
                step.violations.extend(late_calls(history, managers, healed + RECOVERY, usual));
            }
            _ => {}
        }
    }
    let slow = began..healed;
    let times = served(part, Call::Free).map(|(_, time)| time);
    step.median = median(times.filter(|time| slow.contains(&time.start)));
    // A `wait` can outlast the step, so a manager could pass without serving any call before the recovery. A job needs
    // too many requests for this rule. So may the other kinds, if a single request takes much of the step.
    let length = healed.saturating_sub(began);
    let has_time = step.median.is_none_or(|median| median * 6 <= length);
    let mut calls = calls.to_vec();
    // These two are served once, and then last.
    calls.retain(|call| !matches!(call, Call::LongHeld | Call::Leader));
    calls.retain(|call| *call == Call::Free || (has_time && call.waits() && *call != Call::Job));
    let later = began + length / 3..healed;
    step.violations.extend(unserved(part, &calls, &later));
    step
}

/// Finds the kinds of call of which none was served in this time.
fn unserved(
    part: &[Entry],
    calls: &[Call],
    time: &Range<Duration>,
) -> impl Iterator<Item = Violation> {
    let is_unserved = |call: &&Call| !served(part, **call).any(|(_, it)| time.contains(&it.end));
    calls.iter().filter(is_unserved).map(|call| {
        let text = format!("no call of the kind {call:?} was served");
        Violation { at: time.start, kind: Kind::Unserved, text }
    })
}

/// Finds the calls and the managers that are not back to normal at `deadline`.
fn late_calls(
    history: &[Entry],
    managers: usize,
    deadline: Duration,
    usual: Duration,
) -> Vec<Violation> {
    let (measured, mut texts) = (deadline..deadline + MEASURING, Vec::new());
    let free: Vec<_> = served(history, Call::Free).collect();
    for manager in 0..managers {
        let times = free.iter().filter(|it| it.0 == manager).map(|(_, time)| time.clone());
        match median(times.clone().filter(|time| measured.contains(&time.start))) {
            Some(median) if median <= usual + MARGIN => {}
            Some(median) => texts.push(format!(
                "manager {manager} needs {median:.1?} for a free key, and needed {usual:.1?} before"
            )),
            None => texts.push(format!("manager {manager} gets no free key")),
        }
        let left = times.filter(|it| it.start + RECOVERY < deadline && it.end > deadline).count();
        if left > 0 {
            texts.push(format!("manager {manager} still has {left} calls from the slow time"));
        }
    }
    texts.extend(history.iter().filter_map(|entry| match &entry.event {
        Event::GaveUp { began, error } if measured.contains(began) && entry.at < measured.end => {
            Some(format!("a call without a `wait` still fails: {error}"))
        }
        _ => None,
    }));
    texts.into_iter().map(|text| Violation { at: deadline, kind: Kind::Late, text }).collect()
}

/// Returns the manager of each served call of one kind, and the time in which the call waited.
fn served(part: &[Entry], kind: Call) -> impl Iterator<Item = (usize, Range<Duration>)> {
    part.iter().filter_map(move |entry| match entry.event {
        Event::Served { client, call, began } if call == kind => Some((client, began..entry.at)),
        _ => None,
    })
}

/// Returns the median length. Of two, it is the shorter one.
fn median(times: impl Iterator<Item = Range<Duration>>) -> Option<Duration> {
    let mut lengths: Vec<_> = times.map(|time| time.end.saturating_sub(time.start)).collect();
    lengths.sort_unstable();
    Some(lengths[lengths.len().checked_sub(1)? / 2])
}

impl StepFigures {
    pub(crate) const HEAD: &str = "\
        | drill | step | calls served | median for a free key | calls failed | waiters failed | locks lost \
        | new connections | logins | violations |\n\
        | --- | --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |";

    /// Returns the cells of a row below [`HEAD`](Self::HEAD), without the first.
    pub(crate) fn cells(&self) -> String {
        let Self { name, served, connections, violations, .. } = self;
        let [failed, waiters, lost] = [Kind::Failed, Kind::Waiter, Kind::Lost]
            .map(|kind| violations.iter().filter(|violation| violation.kind == kind).count());
        let median = self.median.map(|it| format!("{:.1} s", it.as_secs_f64())).unwrap_or_default();
        let logins = self.logins.map(|logins| logins.to_string()).unwrap_or_default();
        format!(
            "| {name} | {served} | {median} | {failed} | {waiters} | {lost} | {connections} | {logins} | {} |",
            violations.len()
        )
    }
}
