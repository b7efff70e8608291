//! [`Schedule`]: the leases of a manager, ordered by when the watchdog has to look at each of them next.
//!
//! That instant is a lease's *tick*: its next renewal, or else its deadline. Each lease remembers the tick under which
//! it is filed, so that a release can remove it without a search.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Instant;

use contract::internal::lock;

use super::granted::GrantedLease;
use super::renewal::{Action, Event};
use crate::error::LossCause;

/// The leases of a manager, in the order of their next ticks.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    leases: BTreeMap<(Instant, usize), Arc<GrantedLease>>,
    /// The leases that have ended, by id, until their guards release them. They are never due again, but a shutdown
    /// has to find them.
    ended: BTreeMap<usize, Arc<GrantedLease>>,
    /// The leases that were lost before or after their work, until the watchdog takes them to release them. They are
    /// collected here because each lost lease passes [`add`](Self::add), whichever thread has noticed its loss.
    orphans: Vec<Arc<GrantedLease>>,
}

/// The leases that need a reaction now.
#[derive(Debug, Default)]
pub(super) struct Due {
    pub(super) renewals: Vec<Arc<GrantedLease>>,
    pub(super) lost: Vec<(Arc<GrantedLease>, LossCause)>,
}

impl Schedule {
    /// Adds a lease, and returns when it is due; `None` if it has ended.
    pub(super) fn add(&mut self, lease: &Arc<GrantedLease>) -> Option<Instant> {
        let Some(tick) = lease.next_tick() else {
            if lease.is_lost_outside_work() {
                self.orphans.push(Arc::clone(lease));
            }
            self.ended.insert(lease.id, Arc::clone(lease));
            return None;
        };
        *lock(&lease.scheduled) = Some(tick);
        self.leases.insert((tick, lease.id), Arc::clone(lease));
        Some(tick)
    }

    pub(super) fn forget(&mut self, lease: &GrantedLease) {
        if self.unschedule(lease).is_none() {
            self.ended.remove(&lease.id);
        }
    }

    fn unschedule(&mut self, lease: &GrantedLease) -> Option<Arc<GrantedLease>> {
        let tick = lock(&lease.scheduled).take()?;
        self.leases.remove(&(tick, lease.id))
    }

    /// Moves a lease to its next tick, and returns that. Returns `None` if the lease has ended.
    pub(super) fn advance(&mut self, lease: &GrantedLease) -> Option<Instant> {
        let lease = self.unschedule(lease)?;
        self.add(&lease)
    }

    pub(super) fn take_orphans(&mut self) -> Vec<Arc<GrantedLease>> {
        mem::take(&mut self.orphans)
    }

    /// Returns when the next lease is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.leases.first_key_value().map(|((tick, _), _)| *tick)
    }

    pub(super) fn leases(&self) -> Vec<Arc<GrantedLease>> {
        self.leases.values().chain(self.ended.values()).map(Arc::clone).collect()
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

    /// Adds the leases to `renewals` that are due soon anyway, so that they share a request. "Soon" is the longest ttl
    /// divided by `divisor`. A divisor of 1 adds all leases.
    pub(super) fn add_early_renewals(
        &mut self,
        now: Instant,
        divisor: u32,
        renewals: &mut Vec<Arc<GrantedLease>>,
    ) {
        let longest = renewals.iter().map(|lease| lease.spec.terms.ttl).max().unwrap_or_default();
        let soon = now + longest / divisor;
        let is_soon = |(tick, _): &(&(Instant, usize), _)| divisor == 1 || tick.0 < soon;
        let mut early: Vec<_> =
            self.leases.iter().take_while(is_soon).map(|(_, lease)| Arc::clone(lease)).collect();
        early.retain(|lease| lease.step(Event::RenewEarly { divisor }, now) == Action::Renew);
        for lease in &early {
            self.advance(lease);
        }
        renewals.append(&mut early);
    }
}
