//! The watchdog: the manager's own thread, which renews leases, watches their deadlines, and releases in the
//! background.
//!
//! It is a thread with its own runtime and its own connections, not a task. A body that blocks the application's
//! executor, or a burst that keeps it busy, would starve a task, and every held lock would be lost.
//!
//! There is no task or timer for each lease, because most locks are released long before their first renewal. A lease
//! is one entry in the [`Schedule`], and the thread sleeps until the first entry is due. Taking a lock wakes the thread
//! only if it would otherwise sleep too long. While locks are held, one more timer [ticks](tick) each second, for the
//! routine renewals and the probes.
//!
//! From top to bottom: [`Watchdog`] is the handle that callers use, [`Worker`] is what they share with the thread and
//! does the renewals, and [`start_thread`] and [`run`] are the thread itself.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::future::pending;
use std::ops::ControlFlow;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Instant;
use std::{io, mem, process, thread};

use contract::internal::{
    Clock, IS_MANAGER_THREAD, Jitter, OnDrop, StoreErrorExt as _, catch_panic, lock, log_panic,
    patience, restart_after_panic,
};
use contract::{Alarm, Batching, BoxFuture, Owned, Renewal, Renewed, Store, StoreError};
use tokio::runtime;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::backlog::Backlog;
use super::granted::GrantedLease;
use super::release::ReleaseJob;
use super::renewal::{Action, Event, ROUTINE_INTERVAL};
use super::routine::{PAUSE, Routine, rest_between_ticks};
use super::schedule::{Due, Schedule};
use crate::error::LossCause;

/// The handle of the thread, which ends when this is closed or dropped, and no release is pending.
pub(crate) struct Watchdog(Arc<Worker>);

impl Watchdog {
    pub(crate) fn new(store: Arc<dyn Store>, clock: Clock) -> Self {
        Self(Arc::new(Worker {
            store,
            clock,
            process: process::id(),
            forks: forkguard::Guard::try_new().ok(),
            running: AtomicBool::new(false),
            agenda: Mutex::default(),
            wake: Notify::new(),
            resume_ticks: Notify::new(),
            probe_is_due: Notify::new(),
            routine: Routine::default(),
            holders_stopped: CancellationToken::new(),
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
        start_thread(&self.0)
    }

    /// Renews a lease and watches its deadline until it is forgotten.
    pub(crate) fn watch(&self, lease: &Arc<GrantedLease>) {
        let mut agenda = self.0.agenda();
        if mem::take(&mut agenda.is_idle) {
            self.0.resume_ticks.notify_one();
        }
        if let Some(tick) = agenda.schedule.add(lease)
            && agenda.sleeps_beyond(tick, self.0.clock)
        {
            agenda.asleep_until = Some(tick);
            self.0.wake.notify_one();
        }
    }

    /// Follows a change of the deadline of a lease.
    pub(crate) fn reschedule(&self, lease: &GrantedLease) {
        self.0.reschedule(lease);
    }

    /// Stops watching a lease.
    pub(crate) fn forget(&self, lease: &GrantedLease) {
        self.0.agenda().schedule.forget(lease);
    }

    /// Releases a lock in the background, and retries until the store has replied.
    pub(crate) fn release(&self, job: ReleaseJob) {
        self.0.release(job);
    }

    /// Runs a task on the thread, which has timers wherever this is called. After [`close`](Self::close), it drops the
    /// task instead.
    pub(crate) fn spawn(&self, task: BoxFuture<'static, ()>) {
        let mut agenda = self.0.agenda();
        if !agenda.closed {
            agenda.tasks.push(task);
            self.0.wake.notify_one();
        }
    }

    /// Ends the thread once no release is pending, and then closes the connections of the store.
    pub(crate) fn close(&self) {
        // A forked child does not have this thread, and `notify_one` would write to its former stack, which may be
        // in use for something else.
        if self.0.is_inherited() {
            return;
        }
        let mut agenda = self.0.agenda();
        agenda.closed = true;
        // These will never run, and a second shutdown may be waiting for one. They are dropped without the mutex.
        let tasks = mem::take(&mut agenda.tasks);
        drop((agenda, tasks));
        self.0.wake.notify_one();
    }

    /// Stops all holders for a shutdown.
    pub(crate) fn stop_holders(&self) {
        for lease in self.leases() {
            if let Action::Stop(cause) = lease.step(Event::ShutDown, self.0.clock.now()) {
                lease.stop_holder(cause);
                self.0.reschedule(&lease);
            }
        }
        self.0.holders_stopped.cancel();
        self.0.release_orphans();
    }

    /// Returns the signal by which a shutdown stops the bodies that run on after the loss of their leases.
    pub(crate) fn holders_stopped(&self) -> &CancellationToken {
        &self.0.holders_stopped
    }

    /// Returns the leases whose guards have not released them yet, including those that are lost.
    fn leases(&self) -> Vec<Arc<GrantedLease>> {
        self.0.agenda().schedule.leases()
    }

    /// The background releases.
    pub(crate) fn backlog(&self) -> &Backlog {
        &self.0.backlog
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.close();
    }
}

/// What the callers and the thread share.
struct Worker {
    store: Arc<dyn Store>,
    clock: Clock,
    /// The process that created the manager. A forked child has neither its thread nor its connections.
    process: u32,
    /// Notices when this process is a forked child; `None` if its fork handler could not be registered. A child
    /// of a raw `clone` goes unnoticed, because that runs no handlers of `pthread_atfork`.
    forks: Option<forkguard::Guard>,
    running: AtomicBool,
    agenda: Mutex<Agenda>,
    /// Notified when the thread has to wake earlier than planned.
    wake: Notify,
    /// Notified when a lease begins while [`tick`] is suspended.
    resume_ticks: Notify,
    probe_is_due: Notify,
    routine: Routine,
    holders_stopped: CancellationToken,
    backlog: Arc<Backlog>,
}

/// What the thread has to do, and when it plans to wake.
#[derive(Default)]
struct Agenda {
    /// Whether the manager has been dropped or shut down. The thread then finishes the pending releases, and ends.
    closed: bool,
    /// Whether to renew all leases at once, because the store may have lost them.
    alarm: bool,
    schedule: Schedule,
    /// Whether [`tick`] is suspended, because no lease needs it.
    is_idle: bool,
    /// Work that other tasks have handed to the thread.
    tasks: Vec<BoxFuture<'static, ()>>,
    /// When the thread plans to wake; `None`: not at all.
    asleep_until: Option<Instant>,
}

impl Agenda {
    /// Whether the thread has to be woken for a lease that is due at `tick`. A plan in the past counts as too late:
    /// while the machine is suspended, the thread's timer stands still but the clock of leases goes on.
    fn sleeps_beyond(&self, tick: Instant, clock: Clock) -> bool {
        self.asleep_until.is_none_or(|until| tick < until || until <= clock.now())
    }
}

/// Why a lease is renewed; see [`renewal`](super::renewal).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    Routine,
    /// Its backstop is due, or the store has raised the alarm.
    Due,
}

impl Worker {
    fn is_inherited(&self) -> bool {
        // Each acquire and each release calls this. Reading the process id is a system call, which would take up to a
        // sixth of a client's time, so the id is read only if there may have been a fork. The fork guard is cloned,
        // because it reports each fork only once.
        let may_have_forked = self.forks.clone().is_none_or(|mut forks| forks.detected_fork());
        may_have_forked && self.process != process::id()
    }

    fn agenda(&self) -> MutexGuard<'_, Agenda> {
        lock(&self.agenda)
    }

    /// Returns how the store wants its renewals batched. A zero from a custom store counts as one, because it would
    /// otherwise make this thread panic at each renewal.
    fn batching(&self) -> Batching {
        let mut batching = self.store.batching();
        batching.size = batching.size.max(1);
        batching.early = batching.early.max(1);
        batching
    }

    /// Returns the leases to renew now, and those that have run out.
    fn due(&self, now: Instant) -> Due {
        let mut agenda = self.agenda();
        let mut due = agenda.schedule.due(now);
        if mem::take(&mut agenda.alarm) {
            agenda.schedule.add_early_renewals(now, 1, &mut due.renewals);
        } else if !due.renewals.is_empty() {
            agenda.schedule.add_early_renewals(now, self.batching().early, &mut due.renewals);
        }
        due
    }

    /// Sends renewals, and applies the result of each as soon as it is known. Returns whether a request has
    /// timed out after it was sent, so that the server may still be working on it.
    async fn renew(self: Arc<Self>, leases: Vec<Arc<GrantedLease>>, reason: Reason) -> bool {
        let renewals: Vec<Renewal> = leases.iter().map(|lease| lease.renewal()).collect();
        // Read before the request, because the lease counts from here.
        let sent = self.clock.now();
        let has_timed_out = AtomicBool::new(false);
        let report = |index: usize, result: Renewed| {
            if result.as_ref().is_err_and(|error| error.is_timeout() && error.may_have_run()) {
                has_timed_out.store(true, Ordering::Relaxed);
            }
            self.finish_renewal(&leases[index], reason, sent, result);
        };
        // After a panic, the leases have no result, and are renewed again as if the reply were lost.
        let renew = async { self.store.renew(&renewals, &report).await };
        catch_panic("renewal", patience::unlimited(renew)).await;
        has_timed_out.into_inner()
    }

    /// Sends the routine renewals for one server. A lease that has ended or is being renewed by now is left out.
    async fn renew_routinely(self: Arc<Self>, shard: u64, leases: Vec<Arc<GrantedLease>>) {
        let _ended = OnDrop(|| self.routine.end(shard));
        for batch in leases.chunks(self.batching().size) {
            let mut batch = batch.to_vec();
            batch.retain(|lease| lease.begin_routine());
            if !batch.is_empty() && Arc::clone(&self).renew(batch, Reason::Routine).await {
                return sleep(PAUSE).await;
            }
        }
    }

    fn finish_renewal(&self, lease: &GrantedLease, reason: Reason, sent: Instant, result: Renewed) {
        // Read before the renewal is applied, to report how close the lease came to a loss.
        let margin = lease.margin();
        let event = match result {
            Ok(Owned::Yes) => Event::Renewed { sent },
            Ok(Owned::Contended) => {
                lease.note_contention();
                Event::Renewed { sent }
            }
            Ok(Owned::No) => Event::NotOurs,
            Err(error) => {
                match reason {
                    Reason::Routine => self.routine.report_failure(&error, self.store.name()),
                    Reason::Due => lease.report_failed_renewal(&error, self.store.name()),
                }
                Event::RenewalFailed
            }
        };
        let action = match reason {
            Reason::Routine => lease.finish_routine(event, self.clock.now()),
            Reason::Due => lease.finish_renewal(event, self.clock.now()),
        };
        if let Action::Stop(cause) = action {
            lease.stop_holder(cause);
        }
        if action == Action::Nothing && event == (Event::Renewed { sent }) && !margin.is_zero() {
            lease.report_renewal(margin);
        } else if event != Event::RenewalFailed && lease.loss() == Some(LossCause::Expired) {
            // A late reply causes no error. Without this report, a stalled server could cost all locks, while the log
            // and the metrics show no failed renewal.
            let error = StoreError::unknown("the reply came after the lease had run out");
            lease.report_failed_renewal(&error, self.store.name());
        }
        self.reschedule(lease);
        self.release_orphans();
    }

    /// Releases the leases that were lost outside their work. A lost lock is normally left to its guard or its expiry,
    /// because the body may be in blocking code, and still at work. Before and after the body there is no such danger,
    /// and the call may hang. So its record is written and its lock is released for it.
    fn release_orphans(&self) {
        let orphans = self.agenda().schedule.take_orphans();
        for lease in orphans {
            self.release(ReleaseJob::of(&lease));
            // The job has taken over the record. The guard, dropped much later, must not write it again.
            lease.set_owed_record(None);
        }
    }

    fn release(&self, job: ReleaseJob) {
        self.backlog.add(self.store.shard(&job.release.key), job);
    }

    fn reschedule(&self, lease: &GrantedLease) {
        let mut agenda = self.agenda();
        if let Some(tick) = agenda.schedule.advance(lease)
            && agenda.sleeps_beyond(tick, self.clock)
        {
            self.wake.notify_one();
        }
    }

    /// Starts the renewals and the tasks that are due. Returns when to wake next, which is `None` if only a
    /// notification should wake the thread. Breaks when the manager is gone.
    fn start_due(self: &Arc<Self>) -> ControlFlow<(), Option<Instant>> {
        let Due { renewals, lost } = self.due(self.clock.now());
        for (lease, cause) in lost {
            // In a task of its own, because dropping the last reference to a lease closes its span. That runs a
            // subscriber, whose panic must not skip the remaining leases.
            tokio::spawn(async move { lease.stop_holder(cause) });
        }
        self.release_orphans();
        // One task for each server and batch, so that a server that does not reply delays no other renewal.
        let mut shards = BTreeMap::<_, Vec<_>>::new();
        for lease in renewals {
            shards.entry(self.store.shard(&lease.key)).or_default().push(lease);
        }
        for batch in shards.values().flat_map(|shard| shard.chunks(self.batching().size)) {
            tokio::spawn(Arc::clone(self).renew(batch.to_vec(), Reason::Due));
        }
        let (tasks, next) = {
            let mut agenda = self.agenda();
            if agenda.closed {
                return ControlFlow::Break(());
            }
            // Keep the planned wake-up even if its lease has been released. Short locks would otherwise leave the
            // thread without a plan, and each new lock would have to wake it, at the cost of a thread switch.
            let planned = agenda.asleep_until.filter(|until| *until > self.clock.now());
            agenda.asleep_until = agenda.schedule.next().into_iter().chain(planned).min();
            (mem::take(&mut agenda.tasks), agenda.asleep_until)
        };
        for task in tasks {
            tokio::spawn(catch_panic("clean-up", task));
        }
        ControlFlow::Continue(next)
    }
}

/// Starts the thread unless it is running. If a test has paused the clock, a task of its runtime takes
/// the place of the thread, so that leases follow that clock.
///
/// # Errors
///
/// An error of the operating system that prevents the start of a thread.
fn start_thread(worker: &Arc<Worker>) -> io::Result<()> {
    if worker.running.load(Ordering::Acquire) {
        return Ok(());
    }
    // Held until the thread runs, so that two first calls do not start two threads.
    let agenda = worker.agenda();
    if worker.running.load(Ordering::Acquire) {
        return Ok(());
    }
    let watchdog = Arc::clone(worker);
    if worker.clock == Clock::Timers
        && let Ok(runtime) = runtime::Handle::try_current()
    {
        let running = Running::begin(watchdog);
        // A runtime that is shutting down drops the task right here, so no mutex may be held.
        drop(agenda);
        runtime.spawn(async move {
            let follow = async {
                run_store(Arc::clone(&running.0)).await;
                pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = follow => {}
                () = run(&running.0) => {}
            }
        });
        return Ok(());
    }
    let (report, started) = mpsc::channel();
    thread::Builder::new().name("lock-watchdog".into()).spawn(move || {
        IS_MANAGER_THREAD.set(true);
        match runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let running = Running::begin(watchdog);
                let _ = report.send(Ok(()));
                runtime.spawn(run_store(Arc::clone(&running.0)));
                runtime.spawn(probe(Arc::clone(&running.0)));
                // A subscriber of log events, or a waker, may panic. All leases depend on this thread, so it starts its
                // loop again. It does so without a backoff, because this loop also stops the holders of lost leases.
                let watch = || runtime.block_on(run(&running.0));
                while let Err(panic) = panic::catch_unwind(AssertUnwindSafe(watch)) {
                    log_panic("watchdog", &*panic);
                }
                let store = Arc::clone(&running.0.store);
                drop(running);
                // The tasks of the store end first, or they would log the closed connections as a failure.
                // `shutdown_background`, because dropping the runtime would wait for a DNS lookup that hangs.
                runtime.shutdown_background();
                store.internals().close_connections();
            }
            Err(error) => drop(report.send(Err(error))),
        }
    })?;
    // Wait for the thread. If it cannot start, the call has to fail rather than hold a lock that is never renewed.
    started.recv().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

/// Marks the watchdog as running until it is dropped. On a paused clock, the watchdog is a task that ends with its
/// runtime, and the next call then starts another.
struct Running(Arc<Worker>);

impl Running {
    fn begin(worker: Arc<Worker>) -> Self {
        worker.running.store(true, Ordering::Release);
        Self(worker)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.store(false, Ordering::Release);
        self.0.backlog.dismiss_callers();
    }
}

/// What the store calls when leases may be lost.
fn alarm(worker: &Arc<Worker>) -> Alarm {
    let worker = Arc::clone(worker);
    Arc::new(move || {
        worker.agenda().alarm = true;
        worker.wake.notify_one();
    })
}

/// Runs the background work of the store, such as following sentinels.
async fn run_store(worker: Arc<Worker>) {
    restart_after_panic("store", || worker.store.start(alarm(&worker))).await;
}

/// Starts the routine renewals and a probe each second, while locks are held. An idle manager sends nothing, so that a
/// serverless database can sleep.
///
/// This awaits neither of them. A probe waits for all servers, so one silent master would delay the renewals on the
/// others.
async fn tick(worker: &Arc<Worker>) {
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
                tokio::spawn(Arc::clone(worker).renew_routinely(shard, leases));
            }
            worker.probe_is_due.notify_one();
            if !rest.is_zero() {
                // Marked as idle, so that a new lease ends this wait: its ttl may be shorter.
                worker.agenda().is_idle = true;
                let _ = timeout(rest, worker.resume_ticks.notified()).await;
            }
        }
        worker.resume_ticks.notified().await;
    }
}

/// Probes the store after each [`tick`]. That notices a restart or a failover also for the leases that have no routine
/// renewal for a while: those with a long ttl, and those of a manager that holds thousands.
async fn probe(worker: Arc<Worker>) {
    let alarm = alarm(&worker);
    loop {
        worker.probe_is_due.notified().await;
        // A late reply is no failure, and must not be logged as one.
        let probe = patience::unlimited(async { worker.store.probe(&alarm).await });
        catch_panic("probe", probe).await;
    }
}

/// Runs until the manager is gone and no release is pending.
async fn run(worker: &Arc<Worker>) {
    let leases = async {
        while let ControlFlow::Continue(next) = worker.start_due() {
            let left = next.map(|next| next.saturating_duration_since(worker.clock.now()));
            tokio::select! {
                biased;
                () = worker.wake.notified() => {}
                () = sleep(left.unwrap_or_default()), if left.is_some() => {}
            }
        }
        worker.backlog.emptied().await;
    };
    tokio::select! {
        biased;
        () = leases => {}
        () = worker.backlog.run(&worker.store) => {}
        () = tick(worker) => {}
    }
}
