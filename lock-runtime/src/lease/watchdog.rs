//! The watchdog: the manager's own thread for renewals, deadlines and background releases.
//!
//! It has its own runtime and connection, so a blocked executor does not lose locks. Leases are
//! entries in a timer queue, without a task per lease. Taking and releasing a lock costs one entry
//! in that queue, and wakes the thread only if it would otherwise sleep too long.

mod shared;
#[cfg(test)]
mod tests;
mod thread;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::{io, mem, process};

use tokio::sync::Notify;

use self::shared::Shared;
use super::backlog::Backlog;
use super::release::ReleaseJob;
use super::shared::SharedLease;
use super::state::{Action, Event};
use crate::clock::lease::Clock;
use crate::store::{BoxFuture, Store};

/// The handle of the thread, which ends when this is dropped and no release is pending.
pub(crate) struct Watchdog(Arc<Shared>);

impl Watchdog {
    pub(crate) fn new(store: Arc<dyn Store>, clock: Clock) -> Self {
        Self(Arc::new(Shared {
            store,
            clock,
            process: process::id(),
            running: AtomicBool::new(false),
            state: Mutex::default(),
            wake: Notify::new(),
            resume_probes: Notify::new(),
            backlog: Arc::new(Backlog::new()),
        }))
    }

    /// Whether this is a forked child of the process that created the manager.
    pub(crate) fn is_inherited(&self) -> bool {
        self.0.is_inherited()
    }

    /// The id of the process that created the manager.
    pub(crate) fn process(&self) -> u32 {
        self.0.process
    }

    /// The clock of the leases.
    pub(crate) fn clock(&self) -> Clock {
        self.0.clock
    }

    /// Starts the thread unless it is running.
    pub(crate) fn start(&self) -> io::Result<()> {
        thread::start(&self.0)
    }

    /// Renews a lease and watches its deadline until it is forgotten.
    pub(crate) fn watch(&self, lease: &Arc<SharedLease>) {
        let mut state = self.0.state();
        if mem::take(&mut state.is_idle) {
            self.0.resume_probes.notify_one();
        }
        if let Some(tick) = state.schedule.add(lease)
            && state.sleeps_beyond(tick, self.0.clock)
        {
            state.asleep_until = Some(tick);
            self.0.wake.notify_one();
        }
    }

    /// Follows a change of the deadline of a lease.
    pub(crate) fn reschedule(&self, lease: &SharedLease) {
        self.0.reschedule(lease);
    }

    /// Stops watching a lease.
    pub(crate) fn forget(&self, lease: &SharedLease) {
        self.0.state().schedule.remove(lease);
    }

    /// Releases a lock in the background, and retries until the store has replied.
    pub(crate) fn release(&self, job: ReleaseJob) {
        self.0.backlog.add(self.0.store.shard(&job.release.key), job);
    }

    /// Runs a task on the thread, which has timers wherever this is called.
    pub(crate) fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.state().tasks.push(task);
        self.0.wake.notify_one();
    }

    /// Stops all holders, and returns their leases.
    pub(crate) fn stop_holders(&self) -> Vec<Arc<SharedLease>> {
        let mut leases = self.0.state().schedule.leases();
        leases.retain(|lease| {
            let action = lease.step(Event::ShutDown, self.0.clock.now());
            if let Action::Stop(cause) = action {
                lease.stop_holder(cause);
            }
            action != Action::Nothing
        });
        leases
    }

    /// The background releases.
    pub(crate) fn backlog(&self) -> &Backlog {
        &self.0.backlog
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // A forked child does not have this thread, and `notify_one` would write to its former stack, which may be
        // in use for something else.
        if self.0.is_inherited() {
            return;
        }
        self.0.state().closed = true;
        self.0.wake.notify_one();
    }
}
