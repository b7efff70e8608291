//! The watchdog: the manager's own thread for renewals, deadlines and background releases.
//!
//! It has its own runtime and connection, so a blocked executor does not lose locks. Leases are
//! entries in a timer queue, without a task per lease. Taking and releasing a lock costs one entry
//! in that queue, and wakes the thread only if it would otherwise sleep too long.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::{Duration, Instant};
use std::{mem, process, thread};

use tokio::runtime;
use tokio::sync::Notify;

use super::backlog::Backlog;
use super::release::ReleaseJob;
use super::schedule::{Due, Schedule};
use super::shared::SharedLease;
use super::state::{Action, Event};
use crate::lease::clock::Clock;
use crate::store::{Alarm, BoxFuture, Owned, Renewal, Renewed, Store};
use crate::sync::lock;

/// How often the store is probed while locks are held.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The handle of the thread, which ends when this is dropped and no release is pending.
pub(crate) struct Watchdog(Arc<Shared>);

struct Shared {
    store: Arc<dyn Store>,
    clock: Clock,
    /// The process that created the manager. A forked child has neither its thread nor its connections.
    process: u32,
    running: AtomicBool,
    state: Mutex<State>,
    /// Notified when the thread has to wake earlier than planned.
    wake: Notify,
    /// Notified when a lease begins while probes are suspended.
    resume_probes: Notify,
    backlog: Arc<Backlog>,
}

#[derive(Default)]
struct State {
    /// The handle is gone.
    closed: bool,
    /// Whether to renew all leases at once, because the store may have lost them.
    alarm: bool,
    schedule: Schedule,
    /// Whether probes are suspended, because no lock is held.
    is_idle: bool,
    /// Work that other tasks have handed to the thread.
    tasks: Vec<BoxFuture<'static, ()>>,
    /// When the thread plans to wake; `None`: not at all.
    asleep_until: Option<Instant>,
}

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

    /// The clock of the leases.
    pub(crate) fn clock(&self) -> Clock {
        self.0.clock
    }

    /// Starts the thread unless it is running. If a test has paused the clock, a task of its runtime takes
    /// the place of the thread, so that leases follow that clock.
    ///
    /// # Errors
    ///
    /// An error of the operating system that prevents the start of a thread.
    pub(crate) fn start(&self) -> io::Result<()> {
        let shared = &self.0;
        if shared.running.load(Ordering::Acquire) {
            return Ok(());
        }
        let state = shared.state();
        if shared.running.load(Ordering::Acquire) {
            return Ok(());
        }
        let watchdog = Arc::clone(shared);
        if shared.clock == Clock::Timers
            && let Ok(runtime) = runtime::Handle::try_current()
        {
            let running = Running::begin(watchdog);
            drop(state); // a runtime that has ended drops the task at once, which needs the state
            runtime.spawn(async move {
                let follow = async {
                    running.0.store.start(alarm(&running.0)).await;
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
            match runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let running = Running::begin(watchdog);
                    let _ = report.send(Ok(()));
                    let starting = Arc::clone(&running.0);
                    runtime.spawn(async move { starting.store.start(alarm(&starting)).await });
                    runtime.spawn(probe(Arc::clone(&running.0)));
                    // A subscriber of events, or a waker, may panic. All leases depend on this thread, so it
                    // goes on.
                    let watch = || runtime.block_on(run(&running.0));
                    while panic::catch_unwind(AssertUnwindSafe(watch)).is_err() {}
                }
                Err(error) => drop(report.send(Err(error))),
            }
        })?;
        started.recv().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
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
        self.0.state().schedule.remove(lease.id);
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

impl State {
    /// Whether the thread has to be woken for a lease that is due at `tick`. After a suspension of the machine,
    /// which stops its timer, the thread may sleep beyond its plan.
    fn sleeps_beyond(&self, tick: Instant, clock: Clock) -> bool {
        self.asleep_until.is_none_or(|until| tick < until || until <= clock.now())
    }
}

impl Shared {
    fn is_inherited(&self) -> bool {
        self.process != process::id()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Returns the leases to renew now, and those that have run out.
    fn due(&self, now: Instant) -> Due {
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

    fn reschedule(&self, lease: &SharedLease) {
        let mut state = self.state();
        if let Some(tick) = state.schedule.advance(lease.id)
            && state.sleeps_beyond(tick, self.clock)
        {
            self.wake.notify_one();
        }
    }

    /// Starts the renewals and the tasks that are due. Returns when to wake next, or `None` when
    /// the manager is gone.
    fn start_due(self: &Arc<Self>) -> Option<Wake> {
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
struct Wake {
    next: Option<Instant>,
    clock: Clock,
}

impl Wake {
    async fn sleep(self) {
        match self.next {
            Some(next) => {
                let left = next.saturating_duration_since(self.clock.now());
                tokio::time::sleep(left).await;
            }
            None => pending().await,
        }
    }
}

/// The thread, for as long as it runs.
struct Running(Arc<Shared>);

impl Running {
    fn begin(shared: Arc<Shared>) -> Self {
        shared.running.store(true, Ordering::Release);
        Self(shared)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.store(false, Ordering::Release);
        self.0.backlog.dismiss_callers();
    }
}

/// What the store calls when leases may be lost.
fn alarm(shared: &Arc<Shared>) -> Alarm {
    let shared = Arc::clone(shared);
    Arc::new(move || {
        shared.state().alarm = true;
        shared.wake.notify_one();
    })
}

/// Probes the store while locks are held. An idle manager sends nothing, so that a serverless database can sleep.
async fn probe(shared: Arc<Shared>) {
    let alarm = alarm(&shared);
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let is_idle = {
            let mut state = shared.state();
            state.is_idle = state.schedule.next().is_none();
            state.is_idle
        };
        if is_idle {
            shared.resume_probes.notified().await;
        } else {
            shared.store.probe(&alarm).await;
        }
    }
}

/// Runs until the manager is gone and no release is pending.
async fn run(shared: &Arc<Shared>) {
    let leases = async {
        while let Some(next) = shared.start_due() {
            tokio::select! {
                () = shared.wake.notified() => {}
                () = next.sleep() => {}
            }
        }
        shared.backlog.emptied().await;
    };
    tokio::select! {
        biased;
        () = leases => {}
        () = shared.backlog.run(&shared.store) => {}
    }
}

/// On a made-up clock, without the thread.
#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::error::LossCause;
    use crate::lease::shared::Grant;
    use crate::lease::spec::Spec;
    use crate::lease::terms::{Terms, validity};
    use crate::meter::Meter;
    use crate::store::memory::MemoryStore;
    use crate::token::Token;

    const MS: Duration = Duration::from_millis(1);

    /// A watchdog with leases that were granted at the same instant.
    fn watched(count: usize, ttl: Duration) -> (Watchdog, Vec<Arc<SharedLease>>, Instant) {
        let (watchdog, start) =
            (Watchdog::new(Arc::new(MemoryStore::default()), Clock::Machine), Clock::Machine.now());
        let terms = Terms { ttl, renew: true, max_hold: None, min_hold: Duration::ZERO };
        let spec = Spec { terms, ..Spec::default() };
        let leases: Vec<_> = (0..count)
            .map(|_| {
                let token = Token::random().unwrap();
                let clock = Clock::Machine;
                let grant = Grant { token, fence: None, contended: false, sent: start, clock };
                let meter = Arc::new(Meter::new("memory://"));
                let lease = SharedLease::new("k".into(), &spec, grant, Instant::now(), meter);
                Arc::new(lease)
            })
            .collect();
        for lease in &leases {
            watchdog.watch(lease);
        }
        (watchdog, leases, start)
    }

    /// Renews the leases that are due, and returns how many there were.
    fn renew(shared: &Shared, now: Instant) -> usize {
        let due = shared.due(now).renewals;
        for lease in &due {
            let action = lease.finish_renewal(Event::Renewed { sent: now }, now + MS);
            assert_eq!(action, Action::Nothing);
            shared.reschedule(lease);
        }
        due.len()
    }

    #[test]
    fn f103_leases_taken_together_are_renewed_apart() {
        const COUNT: usize = 1_000;
        let (watchdog, leases, start) = watched(COUNT, MS * 30_000);
        let (mut all, mut busiest) = (0, 0);
        for step in 1..=36_000 {
            let renewed = renew(&watchdog.0, start + MS * 100 * step);
            all += renewed;
            busiest = busiest.max(renewed);
        }
        let hour = MS * 3_600_000;
        assert!(
            leases.iter().all(|lease| lease.step(Event::Check, start + hour) == Action::Nothing)
        );
        let least = COUNT * 3_600 / 21; // each after 70 % of its validity at the latest
        assert!(all > least && all < least * 6 / 5, "{all} renewals, {least} are needed");
        assert!(busiest < COUNT / 10, "{busiest} at once");
    }

    /// How many requests renew the leases of a minute, if each is sent as soon as a lease is due.
    fn requests(part: u32) -> usize {
        let (watchdog, _leases, start) = watched(1_000, MS * 10_000);
        let shared = &watchdog.0;
        let mut requests = 0;
        for ms in 0..60_000 {
            let (now, mut due) = (start + MS * ms, shared.due(start + MS * ms).renewals);
            if !due.is_empty() {
                shared.state().schedule.gather(now, part, &mut due);
                requests += 1;
            }
            for lease in &due {
                lease.finish_renewal(Event::Renewed { sent: now }, now + MS);
                shared.reschedule(lease);
            }
        }
        requests
    }

    #[test]
    fn leases_that_are_due_soon_are_renewed_together() {
        assert!(requests(10) <= 70, "{} requests in a minute", requests(10));
        assert!(requests(400) <= 2_700, "{} requests in a minute", requests(400));
    }

    #[test]
    fn keeps_its_plan_when_a_lease_ends_early() {
        let (watchdog, leases, _) = watched(1, MS * 30_000);
        let planned = || watchdog.0.start_due().and_then(|wake| wake.next);
        assert_eq!(planned(), leases[0].next_tick());
        watchdog.forget(&leases[0]);
        assert_eq!(planned(), leases[0].next_tick());
    }

    #[test]
    fn f29_long_pause_causes_one_renewal_per_lease() {
        let (watchdog, _leases, start) = watched(100, MS * 90_000);
        let shared = &watchdog.0;
        let later = start + MS * 80_000; // long after the first renewals were due
        assert_eq!(renew(shared, later), 100);
        for ms in 0..1_000 {
            assert_eq!(shared.due(later + MS * ms).renewals.len(), 0, "{ms} ms later");
        }
    }

    #[test]
    fn f08_lease_without_replies_ends_at_its_deadline() {
        let (watchdog, leases, start) = watched(1, MS * 1_000);
        let (shared, lease) = (&watchdog.0, &leases[0]);
        let deadline = start + validity(MS * 1_000);
        let mut renewals = 0;
        let mut now = start;
        while let Some(tick) = lease.next_tick() {
            assert!(tick > now, "time stands still");
            now = tick;
            renewals += shared.due(now).renewals.len();
        }
        assert!(renewals >= 3, "{renewals}");
        assert!(now <= deadline + MS * 10 && now + MS * 10 >= deadline, "{:?}", now - start);
        assert_eq!(lease.loss(), Some(LossCause::Expired));
        assert_eq!(shared.state().schedule.next(), None);
    }
}
