//! [`Shared`]: the leases that callers and the thread share, and their renewals.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;
use std::{mem, process};

use tokio::sync::Notify;

use crate::clock::lease::Clock;
use crate::lease::backlog::Backlog;
use crate::lease::schedule::{Due, Schedule};
use crate::lease::shared::SharedLease;
use crate::lease::state::{Action, Event};
use crate::store::{BoxFuture, Owned, Renewal, Renewed, Store};
use crate::sync::lock;

pub(super) struct Shared {
    pub(super) store: Arc<dyn Store>,
    pub(super) clock: Clock,
    /// The process that created the manager. A forked child has neither its thread nor its connections.
    pub(super) process: u32,
    pub(super) running: AtomicBool,
    pub(super) state: Mutex<State>,
    /// Notified when the thread has to wake earlier than planned.
    pub(super) wake: Notify,
    /// Notified when a lease begins while probes are suspended.
    pub(super) resume_probes: Notify,
    pub(super) backlog: Arc<Backlog>,
}

#[derive(Default)]
pub(super) struct State {
    /// The handle is gone.
    pub(super) closed: bool,
    /// Whether to renew all leases at once, because the store may have lost them.
    pub(super) alarm: bool,
    pub(super) schedule: Schedule,
    /// Whether probes are suspended, because no lock is held.
    pub(super) is_idle: bool,
    /// Work that other tasks have handed to the thread.
    pub(super) tasks: Vec<BoxFuture<'static, ()>>,
    /// When the thread plans to wake; `None`: not at all.
    pub(super) asleep_until: Option<Instant>,
}

impl State {
    /// Whether the thread has to be woken for a lease that is due at `tick`. After a suspension of the machine,
    /// which stops its timer, the thread may sleep beyond its plan.
    pub(super) fn sleeps_beyond(&self, tick: Instant, clock: Clock) -> bool {
        self.asleep_until.is_none_or(|until| tick < until || until <= clock.now())
    }
}

impl Shared {
    pub(super) fn is_inherited(&self) -> bool {
        self.process != process::id()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Returns the leases to renew now, and those that have run out.
    pub(super) fn due(&self, now: Instant) -> Due {
        let mut state = self.state();
        let mut due = state.schedule.due(now);
        if mem::take(&mut state.alarm) {
            state.schedule.gather(now, 1, &mut due.renewals);
        } else if !due.renewals.is_empty() {
            state.schedule.gather(now, self.store.batching().early, &mut due.renewals);
        }
        due
    }

    /// Sends renewals, and applies the result of each as soon as it is known.
    async fn renew(self: Arc<Self>, leases: Vec<Arc<SharedLease>>) {
        let renewals: Vec<Renewal> = leases.iter().map(|lease| lease.renewal()).collect();
        let sent = self.clock.now();
        let report = |index: usize, result| self.finish_renewal(&leases[index], sent, result);
        self.store.renew(&renewals, &report).await;
    }

    fn finish_renewal(&self, lease: &SharedLease, sent: Instant, result: Renewed) {
        let margin = lease.margin();
        let event = match result {
            Ok(Owned::Yes) => Event::Renewed { sent },
            Ok(Owned::Contended) => {
                lease.note_contention();
                Event::Renewed { sent }
            }
            Ok(Owned::No) => Event::NotOurs,
            Err(error) => {
                lease.report_failed_renewal(&error, self.store.name());
                Event::RenewalFailed
            }
        };
        if let Action::Stop(cause) = lease.finish_renewal(event, self.clock.now()) {
            lease.stop_holder(cause);
        } else if event == (Event::Renewed { sent }) && !margin.is_zero() {
            lease.report_renewal(margin);
        }
        self.reschedule(lease);
    }

    pub(super) fn reschedule(&self, lease: &SharedLease) {
        let mut state = self.state();
        if let Some(tick) = state.schedule.advance(lease)
            && state.sleeps_beyond(tick, self.clock)
        {
            self.wake.notify_one();
        }
    }

    /// Starts the renewals and the tasks that are due. Returns when to wake next, or `None` when
    /// the manager is gone.
    pub(super) fn start_due(self: &Arc<Self>) -> Option<Wake> {
        let Due { renewals, lost } = self.due(self.clock.now());
        for (lease, cause) in lost {
            // A task, because the end of the span, when the lease is dropped, may panic as well.
            tokio::spawn(async move { lease.stop_holder(cause) });
        }
        let mut shards = BTreeMap::<_, Vec<_>>::new();
        for lease in renewals {
            shards.entry(self.store.shard(&lease.key)).or_default().push(lease);
        }
        for batch in shards.values().flat_map(|shard| shard.chunks(self.store.batching().size)) {
            tokio::spawn(Arc::clone(self).renew(batch.to_vec()));
        }
        let (tasks, next) = {
            let mut state = self.state();
            if state.closed {
                return None;
            }
            // A plan for a lease that has ended meanwhile is kept: otherwise each new lease would wake the
            // thread, which finds that the lease has ended, and sleeps without a plan again.
            let planned = state.asleep_until.filter(|until| *until > self.clock.now());
            state.asleep_until = state.schedule.next().into_iter().chain(planned).min();
            (mem::take(&mut state.tasks), state.asleep_until)
        };
        for task in tasks {
            tokio::spawn(task);
        }
        Some(Wake { next, clock: self.clock })
    }
}

/// When the thread wakes next; `None`: when it is notified.
pub(super) struct Wake {
    pub(super) next: Option<Instant>,
    pub(super) clock: Clock,
}

impl Wake {
    pub(super) async fn sleep(self) {
        match self.next {
            Some(next) => {
                let left = next.saturating_duration_since(self.clock.now());
                tokio::time::sleep(left).await;
            }
            None => pending().await,
        }
    }
}
