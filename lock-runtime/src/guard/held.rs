//! [`HeldKeys`]: the keys that a call has been granted so far, while it asks for the others.
//!
//! A call that hangs at this stage must not keep them for ever, so it has to prove that it is still polled, as in
//! [`LockGuard::keep_while_polled`]. It does so by noting the time of a poll in each lease. A call with 256 keys has up
//! to 256 steps, and updating every lease at every step would take quadratic time. So this type updates the leases only
//! when some time has passed since it last did.

use std::time::Instant;

use contract::Key;
use contract::internal::{noting_polls, now};

use super::LockGuard;

/// The guards of a call whose work has not begun.
#[derive(Debug)]
pub(crate) struct HeldKeys {
    guards: Vec<LockGuard>,
    /// Each guard has noted a poll at this instant or later.
    noted: Instant,
}

impl HeldKeys {
    pub(crate) fn new() -> Self {
        Self { guards: Vec::new(), noted: now() }
    }

    pub(crate) fn guards(&self) -> &[LockGuard] {
        &self.guards
    }

    pub(crate) fn into_guards(self) -> Vec<LockGuard> {
        self.guards
    }

    /// Adds the guard of a new grant. From now on, its lease ends if the call hangs.
    pub(crate) fn push(&mut self, guard: LockGuard) {
        guard.lease.note_poll();
        self.guards.push(guard);
    }

    /// Awaits a step of the call, and keeps the keys for as long as it is polled.
    pub(crate) async fn keep_during<F: Future>(&mut self, step: F) -> F::Output {
        let Some(first) = self.guards.first() else { return step.await };
        let interval = first.lease.spec.terms.ttl / 4;
        let note_poll = || {
            if now() >= self.noted + interval / 8 {
                self.noted = now();
                self.guards.iter().for_each(|guard| guard.lease.note_poll());
            }
        };
        noting_polls(interval, note_poll, step).await
    }

    /// Sorts the guards, and removes and returns those after the first missing key. If `keys` is a, b, c, d and only b
    /// is missing, it keeps a, and returns c and d.
    pub(crate) fn split_off_after_gap(&mut self, keys: &[Key]) -> Vec<LockGuard> {
        self.guards.sort_by(|a, b| a.key().cmp(b.key()));
        let before_gap =
            self.guards.iter().zip(keys).take_while(|(guard, key)| guard.key() == *key);
        self.guards.split_off(before_gap.count())
    }
}
