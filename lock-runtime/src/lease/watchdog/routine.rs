//! What the watchdog does each second while locks are held: the [routine renewals](crate::lease::renewal), and a probe of
//! the store. Start reading at [`tick`].
//!
//! The backstop keeps a lease alive without routine renewals. So their number is limited, and they add little load, even to a
//! struggling store.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{Clock, Jitter, OnDrop, Throttle, catch_panic, lock, patience};
use contract::{Store, StoreError};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{Reason, Replies, Worker};
use crate::lease::granted::GrantedLease;
use crate::lease::renewal::{ROUTINE_INTERVAL, routine_interval};

/// The most routine renewals of a manager in a second. PostgreSQL writes a row for each, so a thousand leases would
/// otherwise multiply its write-ahead log. With more leases, each is renewed less often.
const MAX_LEASES: usize = 100;

/// For how long a server gets no routine renewal after one has timed out. The store has given up on the request, but the
/// server may still be working on it. A paused PgBouncer, for example, would otherwise get a further connection with
/// each renewal, until it refuses all clients.
const PAUSE: Duration = Duration::from_secs(10);

/// Starts the routine renewals and a probe each second, while locks are held. An idle manager sends nothing, so that a
/// serverless database can sleep.
///
/// This awaits neither of them. A probe waits for all servers, so one silent master would delay the renewals on the
/// others.
pub(super) async fn tick(worker: &Arc<Worker>) {
    loop {
        // The random part keeps instances that have started together from ticking together.
        sleep(Jitter::random().up_to(ROUTINE_INTERVAL)).await;
        loop {
            sleep(ROUTINE_INTERVAL).await;
            let leases = {
                let mut agenda = worker.agenda();
                agenda.is_idle = agenda.schedule.next().is_none();
                if agenda.is_idle {
                    break;
                }
                agenda.schedule.leases()
            };
            let rest = rest_between_ticks(&leases, worker.clock);
            for (shard, leases) in worker.routine.begin(leases, &*worker.store, worker.clock.now())
            {
                tokio::spawn(renew(Arc::clone(worker), shard, leases));
            }
            worker.routine.probe_is_due.notify_one();
            if !rest.is_zero() {
                // Marked as idle, so that a new lease ends this wait: its ttl may be shorter.
                worker.agenda().is_idle = true;
                let _ = timeout(rest, worker.resume_ticks.notified()).await;
            }
        }
        worker.resume_ticks.notified().await;
    }
}

/// Sends the routine renewals for one server. A lease that has ended or is being renewed by now is left out.
async fn renew(worker: Arc<Worker>, shard: u64, leases: Vec<Arc<GrantedLease>>) {
    let _ended = OnDrop(|| worker.routine.end(shard));
    for batch in leases.chunks(worker.batching().size) {
        let mut batch = batch.to_vec();
        batch.retain(|lease| lease.begin_routine());
        if !batch.is_empty()
            && Arc::clone(&worker).renew(batch, Reason::Routine).await == Replies::TimedOut
        {
            return sleep(PAUSE).await;
        }
    }
}

/// Probes the store after each [`tick`]. That notices a restart or a failover also for the leases that have no routine
/// renewal for a while: those with a long ttl, and those of a manager that holds thousands.
pub(super) async fn probe(worker: Arc<Worker>) {
    let alarm = worker.alarm();
    loop {
        worker.routine.probe_is_due.notified().await;
        // A late reply is no failure, and must not be logged as one.
        let probe = patience::unlimited(async { worker.store.probe(&alarm).await });
        catch_panic("probe", probe).await;
    }
}

/// What the routine renewals of a manager share.
#[derive(Debug, Default)]
pub(super) struct Routine {
    /// The servers that have yet to reply. They get no further batch, because each one that hangs may occupy a backend.
    busy: Mutex<BTreeSet<u64>>,
    failures: Throttle,
    probe_is_due: Notify,
}

impl Routine {
    /// Returns the stalest of `leases` for each server that is not busy. Those servers are then busy until
    /// [`end`](Self::end).
    fn begin(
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
    fn end(&self, shard: u64) {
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
fn rest_between_ticks(leases: &[Arc<GrantedLease>], clock: Clock) -> Duration {
    if clock != Clock::Timers {
        return Duration::ZERO;
    }
    let shortest = leases.iter().map(|lease| routine_interval(lease.spec.terms.ttl)).min();
    shortest.unwrap_or_default().saturating_sub(ROUTINE_INTERVAL)
}
