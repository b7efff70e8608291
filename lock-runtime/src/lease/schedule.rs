//! [`Schedule`]: which lease is due when.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::shared::SharedLease;
use super::state::{Action, Event};
use crate::error::LossCause;
use crate::sync::lock;

/// The leases of a manager, in the order of their next ticks.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    leases: BTreeMap<(Instant, usize), Arc<SharedLease>>,
}

/// The leases that need a reaction now.
#[derive(Debug, Default)]
pub(super) struct Due {
    pub(super) renewals: Vec<Arc<SharedLease>>,
    pub(super) lost: Vec<(Arc<SharedLease>, LossCause)>,
}

impl Schedule {
    /// Adds a lease, and returns when it is due; `None` if it has ended.
    pub(super) fn add(&mut self, lease: &Arc<SharedLease>) -> Option<Instant> {
        let tick = lease.next_tick()?;
        *lock(&lease.scheduled) = Some(tick);
        self.leases.insert((tick, lease.id), Arc::clone(lease));
        Some(tick)
    }

    pub(super) fn remove(&mut self, lease: &SharedLease) -> Option<Arc<SharedLease>> {
        let tick = lock(&lease.scheduled).take()?;
        self.leases.remove(&(tick, lease.id))
    }

    /// Moves a lease to its next tick, and returns that. Removes the lease if it has ended.
    pub(super) fn advance(&mut self, lease: &SharedLease) -> Option<Instant> {
        let lease = self.remove(lease)?;
        self.add(&lease)
    }

    /// Returns when the next lease is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.leases.first_key_value().map(|((tick, _), _)| *tick)
    }

    pub(super) fn leases(&self) -> Vec<Arc<SharedLease>> {
        self.leases.values().map(Arc::clone).collect()
    }

    /// Returns the leases that are due now.
    pub(super) fn due(&mut self, now: Instant) -> Due {
        let mut due = Due::default();
        while let Some(first) = self.leases.first_entry().filter(|first| first.key().0 <= now) {
            let lease = Arc::clone(first.get());
            let action = lease.step(Event::Tick, now);
            self.advance(&lease);
            match action {
                Action::Nothing => {}
                Action::Renew => due.renewals.push(lease),
                Action::Stop(cause) => due.lost.push((lease, cause)),
            }
        }
        due
    }

    /// Adds the leases to `renewals` that are due within this part of the longest ttl; 1 for all leases.
    pub(super) fn gather(&mut self, now: Instant, part: u32, renewals: &mut Vec<Arc<SharedLease>>) {
        let longest = renewals.iter().map(|lease| lease.terms.ttl).max().unwrap_or_default();
        let soon = now + longest / part;
        let is_soon = |(tick, _): &(&(Instant, usize), _)| part == 1 || tick.0 < soon;
        let mut gathered: Vec<_> =
            self.leases.iter().take_while(is_soon).map(|(_, lease)| Arc::clone(lease)).collect();
        gathered.retain(|lease| lease.step(Event::Gather { part }, now) == Action::Renew);
        for lease in &gathered {
            self.advance(lease);
        }
        renewals.append(&mut gathered);
    }
}
