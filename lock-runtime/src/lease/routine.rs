//! [`Routine`]: chooses the leases for the [routine renewals](super::renewal) of each second.
//!
//! The backstop keeps a lease alive without them. So their number is limited, and they add little load, even to a
//! struggling store.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{Clock, Throttle, lock};
use contract::{Store, StoreError};

use super::granted::GrantedLease;
use super::renewal::{ROUTINE_INTERVAL, routine_interval};

/// The most routine renewals of a manager in a second. PostgreSQL writes a row for each, so a thousand leases would
/// otherwise multiply its write-ahead log. With more leases, each is renewed less often.
const MAX_LEASES: usize = 100;

/// For how long a server gets no routine renewal after one has timed out. The store has given up on the request, but the
/// server may still be working on it. A paused PgBouncer, for example, would otherwise get a further connection with
/// each renewal, until it refuses all clients.
pub(super) const PAUSE: Duration = Duration::from_secs(10);

/// What the routine renewals of a manager share.
#[derive(Debug, Default)]
pub(super) struct Routine {
    /// The servers that have yet to reply. They get no further batch, because each one that hangs may occupy a backend.
    busy: Mutex<BTreeSet<u64>>,
    failures: Throttle,
}

impl Routine {
    /// Returns the stalest of `leases` for each server that is not busy. Those servers are then busy until
    /// [`end`](Self::end).
    pub(super) fn begin(
        &self,
        leases: Vec<Arc<GrantedLease>>,
        store: &dyn Store,
        now: Instant,
    ) -> BTreeMap<u64, Vec<Arc<GrantedLease>>> {
        // By the share of its ttl that has passed. By age alone, a crowd of locks with a long ttl would always go before
        // a leader with a short one.
        let with_rank = |lease: Arc<GrantedLease>| {
            Some((lease.age_if_stale(now)?.div_duration_f64(lease.spec.terms.ttl), lease))
        };
        let mut ranked: Vec<_> = leases.into_iter().filter_map(with_rank).collect();
        ranked.sort_by(|(first, _), (second, _)| second.total_cmp(first));
        let mut busy = lock(&self.busy);
        let with_shard = ranked.into_iter().map(|(_, lease)| (store.shard(&lease.key), lease));
        let mut batches = BTreeMap::<_, Vec<_>>::new();
        // Filtered before the limit applies, or the leases of a silent server would use it up, being the stalest.
        for (shard, lease) in with_shard.filter(|(shard, _)| !busy.contains(shard)).take(MAX_LEASES)
        {
            batches.entry(shard).or_default().push(lease);
        }
        busy.extend(batches.keys());
        batches
    }

    /// Records that the batch of a server has ended.
    pub(super) fn end(&self, shard: u64) {
        lock(&self.busy).remove(&shard);
    }

    /// Logs a failure for the whole store. No lock is at risk before its backstop fails too, so a short restart of the
    /// server must neither log a line for each lock, nor count in the metrics and raise an alert.
    pub(super) fn report_failure(&self, error: &StoreError, store: &str) {
        if self.failures.allows() {
            tracing::warn!(store, %error, "a routine renewal has failed; the locks have time for further tries");
        }
    }
}

/// Returns the extra delay before the next tick. It is zero on a real clock, where each tick also starts a probe. A paused
/// clock has no probes, and a test that holds a lock for a week would spend its time on ticks that find nothing to do.
pub(super) fn rest_between_ticks(leases: &[Arc<GrantedLease>], clock: Clock) -> Duration {
    if clock != Clock::Timers {
        return Duration::ZERO;
    }
    let shortest = leases.iter().map(|lease| routine_interval(lease.spec.terms.ttl)).min();
    shortest.unwrap_or_default().saturating_sub(ROUTINE_INTERVAL)
}
