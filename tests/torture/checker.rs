//! Checks whether the locks kept their promises: a pure function of the history.

mod accesses;
mod bursts;
pub(crate) mod compare;
mod deliveries;
pub(crate) mod drill;
mod expiry;
mod fences;
mod hangs;
mod holds;
mod orphans;
mod outages;
mod pauses;
mod silence;
pub(crate) mod slow;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use crate::history::{Entry, Event};
use holds::{Company, Hold};

/// The promises of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) ttl: Duration,
    /// Whether a restart or a failover may lose locks. Two holds may then overlap until the first
    /// holder learns of the loss.
    pub(crate) loses_locks: bool,
    /// Whether an old master may go on for a moment after a failover. Its grants then have lower
    /// fences, and the resource refuses their holders.
    pub(crate) failovers: bool,
}

/// The result of a check.
#[derive(Debug)]
pub(crate) struct Verdict {
    pub(crate) faults: usize,
    pub(crate) grants: usize,
    /// Grants beside other holders, within their limits.
    pub(crate) joined: usize,
    /// Duplicates that `once` has skipped.
    pub(crate) skipped: usize,
    /// Holds that exceed a limit, or overlap a time in which the server may grant the lock again;
    /// tolerated ones included.
    pub(crate) overlaps: usize,
    /// Late accesses that the resource refused.
    pub(crate) refused: usize,
    /// The longest time without a grant of a lock that was requested and free on healthy servers.
    pub(crate) longest_outage: Duration,
    /// Bursts in times without faults.
    pub(crate) bursts: usize,
    pub(crate) violations: Vec<Violation>,
}

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) at: Duration,
    pub(crate) kind: Kind,
    pub(crate) text: String,
}

/// The promise that was broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// More clients held a lock at once than they allowed, or could have.
    Overlap,
    /// A fence was granted twice, was lower than an earlier one, or was accepted out of order.
    Fence,
    /// An accepted write is missing from the counter.
    LostUpdate,
    /// A key outlived its holder, or never expires.
    Orphan,
    /// A lock was not granted for too long.
    Outage,
    /// A burst failed a call or lost a lease, although there was no fault.
    Burst,
    /// `once` repeated a recorded success, or skipped work without one.
    Once,
    /// In a drill, a call waited for a key that had no holder.
    Blocked,
    /// In a drill, a call failed although its `wait` was longer than the pause.
    Failed,
    /// In a drill, a held lock was lost in a short pause.
    Lost,
    /// In a drill, a manager served no call for too long while the store accepted writes.
    Late,
    /// In a drill, a kind of call was not served, or the procedure did not run.
    Unserved,
    /// In a drill, calls were served much more slowly beside a silent server than beside a dead one.
    Slow,
    /// In a slow drill, a waiter failed or was overtaken.
    Waiter,
    /// In a slow drill, the managers opened too many connections, or logged in too often.
    Reconnects,
}

impl Kind {
    /// Whether the promise holds on any machine, however slow.
    pub(crate) fn is_safety(self) -> bool {
        matches!(self, Self::Overlap | Self::Fence | Self::LostUpdate | Self::Once)
    }
}

/// Checks a history, which is sorted by time.
pub(crate) fn check(history: &[Entry], rules: &Rules) -> Verdict {
    let holds = holds::all(history);
    let Company { joined, mut overlaps, mut violations } = holds::count(&holds, rules);
    if !rules.loses_locks {
        let found = expiry::check(history, &holds);
        overlaps += found.len();
        violations.extend(found);
    }
    violations.extend(fences::check(history, rules));
    let (refused, found) = accesses::check(history, &holds);
    violations.extend(found);
    violations.extend(orphans::check(history, &holds, rules.ttl));
    let (longest_outage, found) = outages::check(history, &holds, rules);
    violations.extend(found);
    let (bursts, found) = bursts::check(history);
    violations.extend(found);
    let (skipped, found) = deliveries::check(history, rules.loses_locks);
    violations.extend(found);
    violations.sort_by_key(|violation| violation.at);

    let faults = history.iter().filter(|entry| matches!(entry.event, Event::Faulty { .. })).count();
    Verdict {
        faults,
        grants: holds.len(),
        joined,
        skipped,
        overlaps,
        refused,
        longest_outage,
        bursts,
        violations,
    }
}

impl Verdict {
    /// Returns the cells of a row for the table in `docs/maintainers/torture.md`.
    pub(crate) fn cells(&self) -> String {
        let Self { faults, grants, joined, skipped, overlaps, refused, .. } = self;
        let (outage, violations) = (self.longest_outage.as_secs_f64(), self.violations.len());
        format!(
            "| {faults} | {grants} | {joined} | {skipped} | {overlaps} | {refused} | {outage:.1} s | {violations} |"
        )
    }

    fn count(&self, kind: Kind) -> usize {
        self.violations.iter().filter(|violation| violation.kind == kind).count()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { faults, grants, overlaps, refused, longest_outage, bursts, .. } = self;
        write!(
            f,
            "{faults} faults, {grants} grants, {overlaps} overlaps, {} fenced violations, \
             {refused} late writes refused, {} lost updates, {} orphans, longest outage {:.1} s, \
             {} of {bursts} bursts failed",
            self.count(Kind::Fence),
            self.count(Kind::LostUpdate),
            self.count(Kind::Orphan),
            longest_outage.as_secs_f64(),
            self.count(Kind::Burst),
        )
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3?}: {:?}: {}", self.at, self.kind, self.text)
    }
}
