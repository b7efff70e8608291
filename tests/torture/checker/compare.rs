//! Counts what the workers of two versions have recorded in one situation, and finds where the new version is worse.
//!
//! A higher count is better in the columns of runs of a body or a job, and worse in all others.
//!
//! | column | what it counts |
//! | --- | --- |
//! | runs of a body, runs of a job | Calls that got their lock, and runs that began. |
//! | repeated runs | Bodies with `replay`, and runs of a job, that had already begun before. |
//! | failed with or without `wait` | Calls that returned an error, also at the shutdown. `connect` has a `wait` here. |
//! | locks lost | Calls that lost their lock. A leader's loss shows as a warning. |
//! | keys left | Locks that the store still has [`RELEASING`] or more after their call. |
//! | connections | Sockets that the workers opened. They are sampled every 20 ms, so most refused ones are missed. |
//! | warnings | Log events at the levels `warn` and `error`. |
//! | violations | Too many holders, a wrong fence, an ignored record, a hang, or no contended key for a version. |
//!
//! The locks are listed before and after the shutdown. Contended keys do not count as left, because they belong to
//! neither version.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::{Kind, Rules, Violation, fences, hangs, holds};
use crate::history::{Call, Delivery, Entry, Event};

/// How long a key may outlast its call, because its release may be under way. After that, it is left behind.
pub(crate) const RELEASING: Duration = Duration::from_secs(2);

/// The result of one situation.
#[derive(Debug)]
pub(crate) struct Comparison {
    /// In the order of [`HEAD`](Self::HEAD).
    figures: Vec<Figure>,
    pub(crate) violations: Vec<Violation>,
}

/// One count of both versions.
#[derive(Debug, Clone, Copy)]
struct Figure {
    old: usize,
    new: usize,
    better: Better,
}

#[derive(Debug, Clone, Copy)]
enum Better {
    More,
    Fewer,
    /// For counts that are zero in a usual run, and so have no noise.
    Zero,
}

/// Compares the histories of both versions, each sorted by time. That of the `drill` has the lists of locks.
pub(crate) fn check(old: &[Entry], new: &[Entry], drill: &[Entry]) -> Comparison {
    let mut both = [old, new].concat();
    both.sort_by_key(|entry| entry.at);
    // No situation has a failover, and the ttl matters only where locks may be lost.
    let rules = Rules { ttl: Duration::ZERO, loses_locks: false, failovers: false };
    let mut violations = holds::count(&holds::all(&both), &rules).violations;
    violations.extend(fences::check(&both, &rules));
    violations.extend(hangs::check(&both));
    violations.extend(ignored_records(&both));
    for (version, history) in [("old", old), ("new", new)] {
        if !history.iter().any(|it| matches!(it.event, Event::Served { call: Call::Wait, .. })) {
            let text = format!("the {version} version never got a contended key");
            violations.push(Violation { at: Duration::ZERO, kind: Kind::Unserved, text });
        }
    }

    let mut first_runs = BTreeMap::new();
    for entry in &both {
        if let Some(message) = begun_message(entry) {
            first_runs.entry(message).or_insert(entry.at);
        }
    }
    let count = |better, counts: &dyn Fn(&Entry) -> bool| {
        let [old, new] = [old, new].map(|history| history.iter().filter(|it| counts(it)).count());
        Figure { old, new, better }
    };
    let figures = vec![
        count(Better::More, &|it| matches!(it.event, Event::Granted { .. })),
        count(Better::More, &|it| {
            matches!(it.event, Event::Served { call: Call::PeriodicJob, .. })
        }),
        count(Better::Zero, &|it| begun_message(it).is_some_and(|id| first_runs[&id] < it.at)),
        count(Better::Fewer, &|it| matches!(it.event, Event::Failed { call, .. } if call.waits())),
        count(Better::Fewer, &|it| it.event.is_failure_without_wait()),
        count(Better::Fewer, &|it| matches!(it.event, Event::Lost { .. })),
        count(Better::Zero, &|it| leaves_a_key(it, drill)),
        count(Better::Fewer, &|it| matches!(it.event, Event::Connected)),
        count(Better::Fewer, &|it| matches!(it.event, Event::Warned { .. })),
    ];
    Comparison { figures, violations }
}

/// Finds the bodies with `once` that ran although a worker of either version had recorded a success.
fn ignored_records(history: &[Entry]) -> Vec<Violation> {
    let (mut done, mut violations) = (BTreeSet::new(), Vec::new());
    for &Entry { at, ref event } in history {
        match *event {
            Event::Done { key } => {
                done.insert(key);
            }
            Event::Granted { attempt, key, .. } if done.contains(&key) => {
                let text = format!("{attempt} got lock {key}, although its work was done");
                violations.push(Violation { at, kind: Kind::Once, text });
            }
            _ => {}
        }
    }
    violations
}

/// Returns the message of `once`, or the run of a job, whose body begins with this entry.
fn begun_message(entry: &Entry) -> Option<u64> {
    match entry.event {
        Event::Delivered { message, step: Delivery::Began } => Some(message),
        _ => None,
    }
}

/// Returns whether this entry ends a call whose key the store has kept for too long.
fn leaves_a_key(entry: &Entry, drill: &[Entry]) -> bool {
    let Event::Unused { key } = entry.event else { return false };
    let mut later = drill.iter().filter(|list| list.at >= entry.at + RELEASING);
    later.any(|list| matches!(&list.event, Event::Listed { keys } if keys.contains(&key)))
}

impl Comparison {
    pub(crate) const HEAD: &str = "\
        | store | situation | runs of a body | runs of a job | repeated runs | failed with `wait` \
        | failed without `wait` | locks lost | keys left | connections | warnings | violations |\n\
        | --- | --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |";

    pub(crate) fn passes(&self) -> bool {
        self.violations.is_empty() && !self.figures.iter().any(|figure| figure.is_worse())
    }

    /// Returns the cells of a row below [`HEAD`](Self::HEAD), without the first two.
    pub(crate) fn cells(&self) -> String {
        let figures: Vec<_> = self.figures.iter().map(Figure::to_string).collect();
        format!("| {} | {} |", figures.join(" | "), self.violations.len())
    }
}

impl Figure {
    /// Returns whether the new count is worse by more than its noise.
    fn is_worse(self) -> bool {
        // The factor covers the noise in large counts, and the five covers the noise in small ones.
        let exceeds = |count, other| count > 2 * other + 5;
        match self.better {
            Better::More => exceeds(self.old, self.new),
            Better::Fewer => exceeds(self.new, self.old),
            Better::Zero => self.new > self.old,
        }
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = if self.is_worse() { " **worse**" } else { "" };
        write!(f, "{} → {}{mark}", self.old, self.new)
    }
}
