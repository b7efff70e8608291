//! The workload of all drills: one manager makes the calls of a [`Plan`], and records what becomes of them.
//!
//! Unlike an `Operation` under random faults, no call here panics, blocks or is cancelled at random. So a call that
//! fails, or waits for long, has no cause but the store or the manager.
//!
//! `.ci/compare` also builds this file against an earlier version; `worker.rs` says what that means for it.

use std::convert::Infallible;
use std::error::Error;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fastrand::Rng;
use lock_runtime::tasks::Run;
use lock_runtime::{LockError, LockGuard, LockManager, LockRequest};
use tokio::select;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::history::{Attempt, Call, Delivery, Event, Key, Log, SHARED, name, now};
use crate::hold::Hold;
use crate::plan::{Caller, FIXED_KEYS, Keys, Pace, Plan};

/// A call that has not returned by then hangs, unless it is meant to last until the end.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);
const KEEP_RECORDS: Duration = Duration::from_secs(3_600);
const PERMITS: u32 = 2;
/// The size of each client's range of own keys. The fixed keys lie below the first range.
const OWN_KEYS: Key = 1_000_000;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// One manager, and what its calls share.
pub(crate) struct Workload {
    pub(crate) locks: LockManager,
    plan: Plan,
    log: Arc<Log>,
    /// The source of own keys, and of the numbers of attempts.
    counter: AtomicU32,
    is_stopped: watch::Sender<bool>,
}

/// A lock whose body has not begun yet.
pub(crate) struct Grant {
    guard: LockGuard,
    /// One for each key.
    attempts: Vec<(Attempt, Key)>,
    /// How many holders it allows.
    limit: u32,
}

impl Workload {
    pub(crate) fn new(locks: LockManager, plan: Plan, log: Arc<Log>) -> Arc<Self> {
        let (counter, is_stopped) = (AtomicU32::new(0), watch::Sender::new(false));
        Arc::new(Self { locks, plan, log, counter, is_stopped })
    }

    /// Makes the calls of the plan, until [`stop`](Self::stop) or the shutdown of the manager. Returns when the last
    /// call has ended.
    pub(crate) async fn run(self: Arc<Self>, mut random: Rng) {
        let repeat = |caller: &Caller| Arc::clone(&self).repeat(caller.clone(), random.fork());
        self.plan.callers.iter().map(repeat).collect::<JoinSet<_>>().join_all().await;
    }

    /// Begins no further call, and releases the long-held locks. That reveals those that the store has lost.
    pub(crate) fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    async fn repeat(self: Arc<Self>, caller: Caller, mut random: Rng) {
        let mut under_way = JoinSet::new();
        loop {
            let (tick, delay) = match caller.pace {
                Pace::After(delay) => (0, delay),
                Pace::AfterUpTo(delay) => (0, delay.mul_f64(random.f64())),
                Pace::NextTick(ticks) | Pace::EachTick(ticks) => ticks.next(now()),
            };
            if !self.runs_after(delay).await {
                break;
            }
            let keys = self.choose_keys(&caller, tick, &mut random);
            let call = Arc::clone(&self).call(caller.clone(), keys);
            if let Pace::EachTick(_) = caller.pace {
                under_way.spawn(call);
            } else {
                call.await;
            }
        }
        under_way.join_all().await;
    }

    fn choose_keys(&self, caller: &Caller, tick: usize, random: &mut Rng) -> Vec<Key> {
        let count = if caller.call == Call::SeveralKeys { 2 } else { 1 };
        match &caller.keys {
            Keys::Own => (0..count).map(|_| self.own_key()).collect(),
            Keys::Among(all) => {
                all.clone().cycle().skip(random.usize(..all.len())).take(count).collect()
            }
            Keys::PerTick(first) => (first + tick..).take(count).collect(),
        }
    }

    /// Makes one call, and records if it fails or hangs.
    pub(crate) async fn call(self: Arc<Self>, caller: Caller, keys: Vec<Key>) {
        let (is_own, key) = (caller.keys == Keys::Own, keys[0]);
        let _in_use = is_own.then(|| InUse { keys: &keys, log: &self.log });
        let call = async {
            match caller.call {
                // No other caller gets this message, so its duplicate has to come from here.
                Call::Once if is_own => {
                    self.deliver(&caller, key).await?;
                    self.deliver(&caller, key).await
                }
                Call::Once | Call::Duplicate => self.deliver(&caller, key).await,
                Call::PlainOnce => self.work_once(&caller, key).await,
                Call::Job => self.run_job_once(key).await,
                Call::PeriodicJob => self.run_job_each_second(key).await,
                Call::Leader => self.lead(key).await,
                Call::Check => self.check().await,
                Call::Holder => self.look_up(key).await,
                _ => self.lock(&caller, &keys).await,
            }
        };
        watch_call(&self.log, caller.call, Box::pin(call)).await;
    }

    /// Takes the keys, runs a body and releases them.
    async fn lock(&self, caller: &Caller, keys: &[Key]) -> Outcome {
        let may_be_busy = caller.call == Call::NoWait && caller.keys != Keys::Own;
        let grant = match self.acquire(caller, keys).await {
            Err(error) if error.is_busy() && may_be_busy => return Ok(()),
            other => other?,
        };
        let length = (caller.call != Call::LongHeld).then_some(self.plan.body);
        self.work(&grant, length).await?;
        Ok(grant.release().await?)
    }

    /// Handles a message with `once` and `replay`. Its number is that of the key, and is also the result of the work.
    async fn deliver(&self, caller: &Caller, key: Key) -> Outcome {
        let (message, began) = (key as u64, now());
        let record = |at, step| self.log.record_at(at, Event::Delivered { message, step });
        let grant = match self.acquire(caller, &[key]).await {
            Err(error) if error.is_done() && error.replayed() == Some(message) => {
                record(now(), Delivery::Skipped);
                self.served(Call::Duplicate, began);
                return Ok(());
            }
            other => other?,
        };
        record(now(), Delivery::Began);
        self.work(&grant, Some(self.plan.body)).await?;
        let succeeded = now();
        record(succeeded, Delivery::Succeeded);
        grant.guard.mark_done_with(&message);
        grant.release().await?;
        // `Recorded` is logged even if the store has not confirmed the release. The drills that check it kill no
        // client, so the manager still writes the record of `once` before the lock is free.
        record(succeeded, Delivery::Recorded);
        Ok(())
    }

    /// Runs a body with `once`, unless another call has done so.
    async fn work_once(&self, caller: &Caller, key: Key) -> Outcome {
        let grant = match self.acquire(caller, &[key]).await {
            Err(error) if error.is_done() => return Ok(()),
            other => other?,
        };
        self.work(&grant, Some(self.plan.body)).await?;
        let succeeded = now();
        let deadline = succeeded + grant.guard.remaining();
        grant.guard.mark_done();
        match grant.guard.release().await {
            Ok(()) if now() < deadline => self.log.record_at(succeeded, Event::Done { key }),
            Err(error) if !error.is_unavailable() => return Err(error.into()),
            // The release was not confirmed within the lease, so the record may be missing, and the body may run again.
            _ => {}
        }
        Ok(())
    }

    /// Requests the keys, and records for how long the call waits.
    pub(crate) async fn acquire(&self, caller: &Caller, keys: &[Key]) -> Result<Grant, LockError> {
        let (began, (request, limit)) = (now(), self.request(caller, keys));
        let attempt = |&key: &Key| (Attempt(self.plan.client, 0, self.next_number()), key);
        let attempts: Vec<_> = keys.iter().map(attempt).collect();
        for &(attempt, key) in &attempts {
            self.log.record(Event::Asked { attempt, key });
        }
        let guard = request.await.inspect_err(|error| {
            for &(attempt, _) in &attempts {
                self.log.record(Event::Returned { attempt, outcome: error.to_string() });
            }
        })?;
        // A duplicate that gets the lock is the first to handle its message after all.
        self.served(if caller.call == Call::Duplicate { Call::Once } else { caller.call }, began);
        Ok(Grant { guard, attempts, limit })
    }

    /// Returns the request of a call, and how many holders it allows.
    fn request(&self, caller: &Caller, keys: &[Key]) -> (LockRequest, u32) {
        let request = match keys {
            [key] => self.locks.lock(name(*key)),
            _ => self.locks.lock_all(keys.iter().copied().map(name)),
        };
        let request = request.ttl(self.plan.ttl);
        let request = if caller.is_fenced { request.fenced() } else { request };
        let request = match caller.wait {
            _ if !caller.call.waits() => request,
            Some(wait) => request.wait(wait),
            None => request.wait_forever(),
        };
        match caller.call {
            Call::Permits => (request.permits(PERMITS), PERMITS),
            Call::Shared => (request.shared(), SHARED),
            Call::Hot => (request.hot(), 1),
            Call::Once | Call::Duplicate => (request.once(KEEP_RECORDS).replay(), 1),
            Call::PlainOnce => (request.once(KEEP_RECORDS), 1),
            _ => (request, 1),
        }
    }

    /// Runs a body, and records a hold of each key. Without a `length`, the body lasts until the workload ends.
    pub(crate) async fn work(
        &self,
        grant: &Grant,
        length: Option<Duration>,
    ) -> Result<(), LockError> {
        let lease = grant.guard.lease();
        let begin = |&(attempt, key): &(Attempt, Key)| {
            Hold::begin(&self.log, attempt, key, grant.limit, &lease)
        };
        let holds: Vec<_> = grant.attempts.iter().map(begin).collect();
        let body = async {
            if let Some(length) = length {
                return sleep(length).await;
            }
            while self.runs_after(SECOND / 2).await {
                holds.iter().for_each(Hold::record_deadline);
            }
        };
        grant.guard.run(body).await
    }

    /// Runs a job that is due once. It has no `catch_up`, which would make up for a failure.
    async fn run_job_once(self: &Arc<Self>, key: Key) -> Outcome {
        let (report, failures) = mpsc::channel();
        let job = self.locks.job(name(key)).ttl(self.plan.ttl).on_failure(move |_, failure| {
            let _ = report.send(failure.to_string());
        });
        let (workload, began) = (Arc::clone(self), now());
        let work = async move |_| {
            workload.served(Call::Job, began);
            Ok::<_, Infallible>(())
        };
        job.at([SystemTime::now() + SECOND], work).await?;
        failures.try_recv().map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// Runs a job until the workload ends. Each run is recorded as a message, so that the checker finds a repeated one.
    async fn run_job_each_second(self: &Arc<Self>, key: Key) -> Outcome {
        let (workload, began) = (Arc::clone(self), now());
        let work = async move |run: Run| {
            let due = run.due().duration_since(UNIX_EPOCH).expect("the clock is set");
            let message = due.as_secs() * FIXED_KEYS as u64 + key as u64;
            workload.log.record(Event::Delivered { message, step: Delivery::Began });
            workload.served(Call::PeriodicJob, began);
            sleep(workload.plan.body).await;
            Ok::<_, Infallible>(())
        };
        self.until_stopped(self.locks.job(name(key)).ttl(self.plan.ttl).every(SECOND, work)).await
    }

    /// Competes for the lead, and keeps it. Each term counts as a served call.
    async fn lead(self: &Arc<Self>, key: Key) -> Outcome {
        let (workload, began) = (Arc::clone(self), now());
        let lead = self.locks.lead(name(key), async move |_| {
            workload.served(Call::Leader, began);
            workload.locks.stopping().await;
            Ok::<_, Infallible>(())
        });
        self.until_stopped(lead.ttl(self.plan.ttl)).await
    }

    async fn check(&self) -> Outcome {
        let began = now();
        self.locks.check().await?;
        self.served(Call::Check, began);
        Ok(())
    }

    /// Asks for the holder of a key. The call counts as served only if it finds one.
    async fn look_up(&self, key: Key) -> Outcome {
        let began = now();
        if self.locks.holder(name(key)).await?.is_some() {
            self.served(Call::Holder, began);
        }
        Ok(())
    }

    /// Awaits a job or a leader. It ends by itself at a shutdown, and is dropped at [`stop`](Self::stop).
    async fn until_stopped(
        &self,
        task: impl IntoFuture<Output = Result<(), LockError>>,
    ) -> Outcome {
        select! {
            biased;
            () = self.stopped() => Ok(()),
            ended = task => Ok(ended?),
        }
    }

    /// Sleeps, and returns whether the workload is still running.
    async fn runs_after(&self, delay: Duration) -> bool {
        select! {
            biased;
            () = self.stopped() => false,
            () = self.locks.stopping() => false,
            () = sleep(delay) => true,
        }
    }

    async fn stopped(&self) {
        let _ = self.is_stopped.subscribe().wait_for(|is_stopped| *is_stopped).await;
    }

    /// Returns a key that no call has used yet.
    pub(crate) fn own_key(&self) -> Key {
        (self.plan.client + 1) * OWN_KEYS + self.next_number() as Key
    }

    fn next_number(&self) -> u32 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    fn served(&self, call: Call, began: Duration) {
        self.log.record(Event::Served { client: self.plan.client, call, began });
    }
}

impl Grant {
    /// Releases the lock, and fails only if it was lost. The manager repeats a release that the store has not
    /// confirmed, and the attribute returns the result of the body in that case.
    pub(crate) async fn release(self) -> Result<(), LockError> {
        match self.guard.release().await {
            Err(error) if error.is_unavailable() => Ok(()),
            other => other,
        }
    }
}

/// Awaits a call, and records if it fails or hangs.
pub(crate) async fn watch_call<T>(
    log: &Log,
    call: Call,
    future: impl Future<Output = Outcome<T>>,
) -> Option<T> {
    let lasts = matches!(call, Call::LongHeld | Call::Leader | Call::PeriodicJob);
    let (began, limit) = (now(), if lasts { Duration::MAX } else { LIMIT });
    let cause = match timeout(limit, future).await {
        Ok(Ok(value)) => return Some(value),
        Ok(Err(cause)) => cause,
        Err(_) => {
            log.record(Event::Hung { call });
            return None;
        }
    };
    let error = cause.to_string();
    log.record(match cause.downcast_ref::<LockError>() {
        Some(cause) if cause.is_lost() => Event::Lost { error },
        Some(cause) if cause.is_unavailable() && !call.waits() => Event::GaveUp { began, error },
        _ => Event::Failed { call, began, error },
    });
    None
}

/// Connects a manager with the default settings, and records if that fails or hangs.
pub(crate) async fn connect(url: &str, log: &Log) -> Option<LockManager> {
    watch_call(log, Call::Connect, async {
        Ok(LockManager::builder().key_prefix("").replicas(0).connect(url).await?)
    })
    .await
}

/// The own keys of a call. Dropping this records the end of that call, even if the end of the process cancels it.
struct InUse<'a> {
    keys: &'a [Key],
    log: &'a Log,
}

impl Drop for InUse<'_> {
    fn drop(&mut self) {
        for &key in self.keys {
            self.log.record(Event::Unused { key });
        }
    }
}
