//! The holds of all clients, by their own accounts, of which none may have more company than it allows.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::{Kind, Rules, Violation};
use crate::history::{Attempt, Entry, Event, Key};

/// The time in which a client believes that it holds a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Hold {
    pub(super) attempt: Attempt,
    pub(super) key: Key,
    pub(super) fence: u64,
    pub(super) limit: u32,
    pub(super) from: Duration,
    /// The last known deadline, or the earlier end that the holder has recorded.
    pub(super) until: Duration,
}

/// Returns all holds, in order of their beginnings.
pub(super) fn all(history: &[Entry]) -> Vec<Hold> {
    let mut holds: Vec<Hold> = Vec::new();
    let mut open = BTreeMap::new();
    for &Entry { at: from, ref event } in history {
        match *event {
            Event::Granted { attempt, key, fence, limit, deadline: until } => {
                open.insert(attempt, holds.len());
                holds.push(Hold { attempt, key, fence, limit, from, until });
            }
            Event::Holds { attempt, deadline } => {
                // An expired deadline belongs to a lost lease and does not extend the hold.
                if let Some(&place) = open.get(&attempt).filter(|_| deadline > from) {
                    holds[place].until = holds[place].until.max(deadline);
                }
            }
            Event::Ended { attempt } => {
                if let Some(place) = open.remove(&attempt) {
                    holds[place].until = holds[place].until.min(from);
                }
            }
            _ => {}
        }
    }
    holds
}

/// The holds that began beside earlier ones.
#[derive(Debug, Default)]
pub(super) struct Company {
    /// Those within the limits of all holders.
    pub(super) joined: usize,
    /// Those beyond a limit.
    pub(super) overlaps: usize,
    pub(super) violations: Vec<Violation>,
}

/// Counts the holders of a lock at each grant.
pub(super) fn count(holds: &[Hold], rules: &Rules) -> Company {
    let mut current: BTreeMap<Key, Vec<Hold>> = BTreeMap::new();
    let mut company = Company::default();
    for &hold in holds {
        let Hold { attempt, key, from: at, .. } = hold;
        let others = current.entry(key).or_default();
        others.retain(|other| at < other.until);
        if let Some(end) = end_of_excess(hold, others) {
            company.overlaps += 1;
            // The holder of a lost lock learns of the loss from its next renewal, and stops at its
            // deadline in any case.
            let overlap = end.saturating_sub(at);
            if !rules.loses_locks || overlap > rules.ttl {
                let others: Vec<_> = others.iter().map(|other| other.attempt).collect();
                let text =
                    format!("{attempt} holds lock {key} beside {others:?} for {overlap:.1?}");
                company.violations.push(Violation { at, kind: Kind::Overlap, text });
            }
        } else if !others.is_empty() {
            company.joined += 1;
        }
        others.push(hold);
    }
    company
}

/// Returns until when a new hold and the others exceed their smallest limit, if they do.
fn end_of_excess(hold: Hold, others: &mut [Hold]) -> Option<Duration> {
    others.sort_by_key(|other| Reverse(other.until));
    let mut smallest = hold.limit;
    others.iter().zip(2..).find_map(|(other, holders)| {
        smallest = smallest.min(other.limit);
        (holders > smallest).then_some(other.until.min(hold.until))
    })
}
