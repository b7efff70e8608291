//! The managers of a slow drill, and their calls.
//!
//! Each manager stands for a process, with connections and a thread of its own. Calls begin on a timer, whether or not
//! the earlier ones have returned, as the requests of a real service do. Unlike those of `load.rs`, they rarely compete:
//! a slow server passes a key on only every few seconds, so a queue would outgrow any `wait`.

use std::convert::Infallible;
use std::error::Error;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime};

use futures_util::future::try_join;
use lock_runtime::{LockError, LockGuard, LockManager, LockRequest};
use tokio::select;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::FEW;
use crate::checker::slow::{MARGIN, MEASURING, RECOVERY};
use crate::history::{Attempt, Call, Event, Key, Log, SHARED, now};
use crate::hold::Hold;
use crate::load::release;
use crate::topology::Topology;
use crate::{millis, name};

const TTL: Duration = Duration::from_secs(30);
/// The `wait` for one free key: five of the latest replies.
const WAIT: Duration = Duration::from_secs(15);
/// The `wait` of a call that needs several requests, or that queues behind other calls.
const LONG_WAIT: Duration = Duration::from_secs(45);
/// A call that has not returned by then hangs.
const LIMIT: Duration = Duration::from_secs(60);
const KEEP: Duration = Duration::from_secs(600);
const BODY: Duration = millis(10);
/// Each of the first managers holds this many locks to the end.
const HELD: u32 = 10;
/// They are taken in the course of this time, which is the interval of their renewals, so that some are due in each step.
const SPREAD: Duration = Duration::from_secs(19);
const WAITERS: usize = 5;
/// The key of the leader. All other keys are used for one call, or for one queue.
const LEADER: Key = 0;

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// Returns the kinds of call that the first managers keep making.
pub(crate) fn calls(topology: Topology) -> Vec<Call> {
    let mut calls = vec![Call::Free, Call::NoWait, Call::Hot, Call::SeveralKeys];
    if topology.has_groups() {
        calls.extend([Call::Permits, Call::Shared]);
    }
    if topology.has_records() {
        calls.extend([Call::Once, Call::Job]);
    }
    calls
}

/// The running managers.
pub(super) struct Service {
    shared: Arc<Shared>,
    callers: Vec<Caller>,
    tasks: JoinSet<()>,
}

struct Shared {
    url: String,
    topology: Topology,
    log: Arc<Log>,
    /// The source of unused keys, and of the numbers of attempts.
    counter: AtomicU32,
    is_stopped: watch::Sender<bool>,
}

/// One manager.
#[derive(Clone)]
struct Caller {
    shared: Arc<Shared>,
    locks: LockManager,
    number: usize,
}

impl Service {
    /// Starts the managers that make every kind of call, and waits until their first renewals are due.
    pub(super) async fn start(url: &str, topology: Topology, log: &Arc<Log>) -> Self {
        let shared = Arc::new(Shared {
            url: url.to_owned(),
            topology,
            log: Arc::clone(log),
            counter: AtomicU32::new(1),
            is_stopped: watch::Sender::new(false),
        });
        let mut service = Self { shared, callers: Vec::new(), tasks: JoinSet::new() };
        for _ in 0..FEW {
            service.add_manager().await.expect("a healthy store accepts a manager");
        }
        for caller in service.callers.clone() {
            for call in calls(topology) {
                let interval = millis(if call == Call::Free { 500 } else { 5_000 });
                service.tasks.spawn(caller.clone().repeat(call, interval));
            }
            for lock in 0..HELD {
                service.tasks.spawn(caller.clone().hold_after(SPREAD * lock / HELD));
            }
            service.tasks.spawn(caller.lead());
            sleep(millis(500)).await; // as in `grow_to`
        }
        sleep(SPREAD).await;
        service
    }

    /// Adds managers that each hold one lock, and make just enough calls to show their recovery.
    pub(super) async fn grow_to(&mut self, managers: usize) {
        let before = self.managers();
        if before == managers {
            return;
        }
        while self.managers() < managers {
            let began = now();
            if let Err(error) = self.add_manager().await {
                self.callers[0].record(Call::Connect, began, Err(error.into()));
                break;
            }
        }
        // Only now, because their calls would compete with the logins for the CPU.
        for caller in &self.callers[before..] {
            let interval = MEASURING.saturating_sub(MARGIN);
            self.tasks.spawn(caller.clone().repeat(Call::Free, interval));
            self.tasks.spawn(caller.clone().hold_after(Duration::ZERO));
            // A first call begins a session. All of them at once could overload the servers before the step.
            sleep(millis(150)).await;
        }
        // Their first calls may open connections, which the next step has not caused.
        sleep(MEASURING).await;
    }

    async fn add_manager(&mut self) -> Result<Caller, LockError> {
        let locks = self.shared.connect().await?;
        let caller = Caller { shared: Arc::clone(&self.shared), locks, number: self.managers() };
        self.callers.push(caller.clone());
        Ok(caller)
    }

    pub(super) fn managers(&self) -> usize {
        self.callers.len()
    }

    /// Queues waiters in a known order, behind a holder that releases the lock after `delay`.
    pub(super) async fn queue_waiters(&mut self, delay: Duration) {
        let (holder, key, began) = (self.callers[0].clone(), self.shared.unused_key(), now());
        let guard = match holder.request(key).wait(WAIT).await {
            Ok(guard) => guard,
            Err(error) => return holder.record(Call::Wait, began, Err(error.into())),
        };
        let has_queue = self.shared.topology != Topology::Redlock;
        for position in 0..WAITERS {
            let waiter = self.callers[position % FEW].clone();
            self.tasks.spawn(waiter.wait_in_queue(key, has_queue.then_some(position)));
            if has_queue && timeout(RECOVERY, holder.until_queued(key, position)).await.is_err() {
                holder.record(Call::Wait, began, Err("a waiter has not joined the queue".into()));
                break;
            }
        }
        self.tasks.spawn(async move {
            let held = holder.work(guard, &[key], 1, sleep(delay)).await;
            holder.record(Call::LongHeld, began, held);
        });
    }

    /// Connects one more manager a moment from now, when the servers have become slow.
    pub(super) fn connect_once(&mut self) {
        let caller = self.callers[0].clone();
        self.tasks.spawn(async move {
            sleep(millis(500)).await;
            let connect = async { Ok(caller.shared.connect().await.map(drop)?) };
            caller.watch(Call::Connect, connect).await;
        });
    }

    /// Waits for the calls that are under way, and releases the held locks, which reveals those that the store has lost.
    pub(super) async fn stop(self) {
        self.shared.log.record(Event::Stopped);
        self.shared.is_stopped.send_replace(true);
        timeout(LIMIT * 2, self.tasks.join_all()).await.expect("the managers stop");
    }
}

impl Shared {
    async fn connect(&self) -> Result<LockManager, LockError> {
        LockManager::connect(&self.url).await
    }

    fn next_number(&self) -> u32 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    fn unused_key(&self) -> Key {
        self.next_number() as Key
    }

    async fn stopped(&self) {
        let _ = self.is_stopped.subscribe().wait_for(|is_stopped| *is_stopped).await;
    }

    /// Sleeps, and returns whether the service is still running.
    async fn runs_after(&self, delay: Duration) -> bool {
        timeout(delay, self.stopped()).await.is_err()
    }
}

impl Caller {
    async fn repeat(self, call: Call, interval: Duration) {
        let mut calls = JoinSet::new();
        // Otherwise all kinds of call would begin at the same instant.
        let mut delay = interval.mul_f64(fastrand::f64());
        while self.shared.runs_after(delay).await {
            delay = interval;
            let caller = self.clone();
            calls.spawn(async move { caller.watch(call, Box::pin(caller.call(call))).await });
        }
        calls.join_all().await;
    }

    async fn call(&self, call: Call) -> Outcome {
        let key = self.shared.unused_key();
        let request = || self.request(key);
        match call {
            Call::Free => self.lock(call, request().wait(WAIT), &[key], 1).await,
            Call::NoWait => self.lock(call, request(), &[key], 1).await,
            Call::Permits => self.lock(call, request().wait(WAIT).permits(2), &[key], 2).await,
            Call::Shared => self.lock(call, request().wait(WAIT).shared(), &[key], SHARED).await,
            Call::Hot => {
                let keys = [key];
                let lock = || self.lock(call, request().wait(LONG_WAIT).hot(), &keys, 1);
                try_join(lock(), lock()).await.map(drop)
            }
            Call::SeveralKeys => {
                let keys = [key, self.shared.unused_key()];
                let request = self.locks.lock_all(keys.map(name)).ttl(TTL).wait(LONG_WAIT);
                self.lock(call, request, &keys, 1).await
            }
            Call::Once => self.deliver_twice(key).await,
            Call::Job => self.run_job(key).await,
            _ => unreachable!("{call:?} is not repeated"),
        }
    }

    async fn lock(&self, call: Call, request: LockRequest, keys: &[Key], limit: u32) -> Outcome {
        let guard = self.acquire(call, request).await?;
        self.work(guard, keys, limit, sleep(BODY)).await
    }

    /// Handles a message with `once` and `replay`, and then its duplicate, which has to get the same result.
    async fn deliver_twice(&self, key: Key) -> Outcome {
        let request = || self.request(key).wait(LONG_WAIT).once(KEEP).replay();
        let guard = self.acquire(Call::Once, request()).await?;
        guard.mark_done_with(&key);
        release(guard).await?;
        match request().await {
            Err(error) if error.replayed() == Some(key) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => Err("a message was handled again after a success".into()),
        }
    }

    /// Runs a job that is due once. It has no `catch_up`, which would make up for a failure.
    async fn run_job(&self, key: Key) -> Outcome {
        let (report, failures) = mpsc::channel();
        let job = self.locks.job(name(key)).on_failure(move |_, failure| {
            let _ = report.send(failure.to_string());
        });
        let (caller, began) = (self.clone(), now());
        let work = async move |_| {
            caller.served(Call::Job, began);
            Ok::<_, Infallible>(())
        };
        job.at([SystemTime::now() + millis(1_000)], work).await?;
        failures.try_recv().map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// Holds a lock until the service stops. After a loss it takes another one, so that the next step has one to lose.
    async fn hold_after(self, mut delay: Duration) {
        while self.shared.runs_after(delay).await {
            let (key, began) = (self.shared.unused_key(), now());
            let hold = async {
                let guard = self.request(key).wait(WAIT).await?;
                self.work(guard, &[key], 1, self.shared.stopped()).await
            };
            self.record(Call::LongHeld, began, hold.await);
            delay = millis(1_000);
        }
    }

    /// Competes for the lead, and keeps it. The checker takes a second term for the loss of the first.
    async fn lead(self) {
        let (caller, began) = (self.clone(), now());
        let lead = self.locks.lead(name(LEADER), async move |_| {
            caller.served(Call::Leader, began);
            caller.shared.stopped().await;
            Ok::<_, Infallible>(())
        });
        select! {
            biased;
            () = self.shared.stopped() => {}
            ended = lead.ttl(TTL) => self.record(Call::Leader, began, ended.map_err(Into::into)),
        }
    }

    async fn wait_in_queue(self, key: Key, position: Option<usize>) {
        let wait = async {
            let guard =
                self.acquire(Call::Wait, self.request(key).fenced().wait(LONG_WAIT)).await?;
            if let Some(position) = position {
                self.shared.log.record(Event::Dequeued { key, position });
            }
            self.work(guard, &[key], 1, sleep(BODY)).await
        };
        self.watch(Call::Wait, wait).await;
    }

    async fn until_queued(&self, key: Key, position: usize) {
        while !matches!(self.locks.waiters(name(key)).await, Ok(Some(all)) if all.len() > position)
        {
            sleep(millis(10)).await;
        }
    }

    fn request(&self, key: Key) -> LockRequest {
        self.locks.lock(name(key)).ttl(TTL)
    }

    async fn acquire(&self, call: Call, request: LockRequest) -> Result<LockGuard, LockError> {
        let began = now();
        request.await.inspect(|_| self.served(call, began))
    }

    /// Runs a body, records a hold of each key, and releases them.
    async fn work(
        &self,
        guard: LockGuard,
        keys: &[Key],
        limit: u32,
        body: impl Future<Output = ()>,
    ) -> Outcome {
        let lease = guard.lease();
        let begin = |&key: &Key| {
            let attempt = Attempt(self.number, 0, self.shared.next_number());
            Hold::begin(&self.shared.log, attempt, key, limit, &lease)
        };
        let holds: Vec<_> = keys.iter().map(begin).collect();
        guard.run(body).await?;
        drop(holds);
        Ok(release(guard).await?)
    }

    /// Awaits a call, and records if it fails or hangs.
    async fn watch(&self, call: Call, future: impl Future<Output = Outcome>) {
        let began = now();
        let outcome = timeout(LIMIT, future).await;
        self.record(call, began, outcome.unwrap_or_else(|_| Err("the call hangs".into())));
    }

    fn served(&self, call: Call, began: Duration) {
        self.shared.log.record(Event::Timed { client: self.number, call, began });
    }

    /// Records the error of a call, if it has one.
    fn record(&self, call: Call, began: Duration, outcome: Outcome) {
        let Err(cause) = outcome else { return };
        let error = cause.to_string();
        self.shared.log.record(match cause.downcast_ref::<LockError>() {
            Some(cause) if cause.is_lost() => Event::Lost { error },
            Some(cause) if cause.is_unavailable() && !call.waits() => {
                Event::GaveUp { began, error }
            }
            _ => Event::Failed { call, began, error },
        });
    }
}
