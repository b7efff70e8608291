//! One process of a service, for the comparison of two versions in `drill/compare.rs`.
//!
//! `.ci/compare` also builds this file, `history.rs` and `hold.rs` as an example of an earlier `lock-runtime`. So they can
//! use only the public API and the dependencies of that version.
//!
//! `SIGUSR1` starts a burst, and `SIGTERM` shuts the worker down.

#[expect(dead_code, reason = "a worker only writes the history")]
mod history;
#[expect(dead_code, reason = "contended keys are released before their first renewal")]
mod hold;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fmt, fs, thread};

use lock_runtime::tasks::Run;
use lock_runtime::{LockError, LockGuard, LockManager, LockRequest};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio::{select, spawn};
use tracing::field::Field;
use tracing::{Level, Metadata, Subscriber, span};

use history::{Attempt, Call, Delivery, Event, Key, Log, SHARED, WorkerPlan, now};
use hold::Hold;

/// The lengths of the situations in `drill/compare.rs` depend on this.
const TTL: Duration = Duration::from_secs(15);
const WAIT: Duration = Duration::from_secs(30);
const KEEP: Duration = Duration::from_secs(600);
/// Long enough for two holders of a contended key to meet, if the lock lets them.
const BODY: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(9);
/// The number of locks that are held to the end.
const HELD: u32 = 10;
const BURST: usize = 500;
/// The size of each worker's own range of keys. The contended keys lie below the first range.
const RANGE: Key = 1_000_000;

struct Worker {
    plan: WorkerPlan,
    locks: LockManager,
    log: Arc<Log>,
    /// The source of own keys, and of the numbers of attempts.
    counter: AtomicU32,
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let plan = env::args().nth(1).expect("`torture compare` passes a plan");
    let plan: WorkerPlan = serde_json::from_str(&plan).expect("the plan is valid");
    let log = Arc::new(Log::create(&plan.dir, &plan.number.to_string()));
    let mut terminate = signal(SignalKind::terminate()).expect("a signal can be handled");
    let mut burst = signal(SignalKind::user_defined1()).expect("a signal can be handled");
    tracing::subscriber::set_global_default(Warnings(Arc::clone(&log))).expect("it is the first");
    record_connections(Arc::clone(&log));

    let locks = connect(&plan.url, &log).await;
    let worker = Arc::new(Worker { plan, locks, log, counter: AtomicU32::new(0) });
    for (position, &call) in (0..).zip(&worker.plan.calls) {
        match call {
            Call::Job => spawn(Arc::clone(&worker).run_job()),
            _ => spawn(Arc::clone(&worker).repeat(call, position)),
        };
    }
    for lock in 0..HELD {
        // One after the other, so that some renewal is due at each moment of a short fault.
        spawn(Arc::clone(&worker).hold_after(SECOND / 2 * lock));
    }
    spawn(Arc::clone(&worker).lead());
    println!("ready");

    loop {
        select! {
            _ = terminate.recv() => break,
            _ = burst.recv() => for _ in 0..BURST {
                spawn(Arc::clone(&worker).call(Call::Free, 0));
            },
        }
    }
    // The process ends right after this, as a real one does. Waiting for the tasks would hide unfinished releases.
    worker.locks.shutdown_within(SHUTDOWN_LIMIT).await;
}

async fn connect(url: &str, log: &Log) -> LockManager {
    loop {
        let began = now();
        match LockManager::connect(url).await {
            Ok(locks) => return locks,
            Err(error) => log.record(failure(Call::Connect, began, &error)),
        }
        sleep(SECOND).await;
    }
}

impl Worker {
    /// Begins a call each second, whether or not the earlier ones have returned. All workers do so at the same instant,
    /// so a fault hits the same calls of both versions.
    async fn repeat(self: Arc<Self>, call: Call, position: u8) {
        for second in now().as_secs() + 1.. {
            let due = Duration::from_secs(second) + SECOND / 10 * position.into();
            if !self.runs_after(due.saturating_sub(now())).await {
                break;
            }
            // A new key each time, because on a slow server, a lasting queue would outgrow any `wait`.
            let contended = Key::try_from(second * 10 + u64::from(position)).expect("it fits");
            spawn(Arc::clone(&self).call(call, contended % RANGE));
        }
    }

    async fn hold_after(self: Arc<Self>, delay: Duration) {
        if self.runs_after(delay).await {
            self.call(Call::LongHeld, 0).await;
        }
    }

    /// Makes one call. The kinds that compete with the other workers use the key `contended`.
    async fn call(self: Arc<Self>, call: Call, contended: Key) {
        let (began, own) = (now(), self.own_key());
        let second;
        let (request, key, limit) = match call {
            Call::Free | Call::LongHeld => (self.request(own.key), own.key, 1),
            Call::NoWait => (self.locks.lock(name(own.key)).ttl(TTL), own.key, 1),
            Call::Shared => (self.request(own.key).shared(), own.key, SHARED),
            Call::SeveralKeys => {
                second = self.own_key();
                let request = self.locks.lock_all([own.key, second.key].map(name));
                (request.ttl(TTL).wait(WAIT), own.key, 1)
            }
            Call::Wait => (self.request(contended).fenced(), contended, 1),
            Call::Hot => (self.request(contended).hot(), contended, 1),
            Call::Permits => (self.request(contended).permits(2), contended, 2),
            Call::Once => (self.request(contended).once(KEEP), contended, 1),
            _ => unreachable!("a worker makes no call of the kind {call:?}"),
        };
        let outcome = match request.await {
            Ok(guard) => self.work(call, guard, key, limit).await,
            Err(error) if error.is_done() => Ok(()),
            Err(error) => Err(error),
        };
        self.record(call, began, outcome);
    }

    /// Runs the body of a call, and releases its lock.
    async fn work(
        &self,
        call: Call,
        guard: LockGuard,
        key: Key,
        limit: u32,
    ) -> Result<(), LockError> {
        let (lease, attempt) = (guard.lease(), Attempt(self.plan.number, 0, self.next_number()));
        let hold = Hold::begin(&self.log, attempt, key, limit, &lease);
        self.served(call);
        match call {
            Call::LongHeld => guard.run(self.locks.stopping()).await?,
            Call::Once => {
                self.log.record(Event::Delivered { message: key as u64, step: Delivery::Began });
                guard.run(sleep(BODY)).await?;
                guard.mark_done();
            }
            _ => guard.run(sleep(BODY)).await?,
        }
        drop(hold);
        match guard.release().await {
            // The manager goes on trying. If it never succeeds, the key counts as left behind.
            Err(error) if error.is_unavailable() => Ok(()),
            other => other,
        }
    }

    /// Runs a job each second. Each version has its own, or chance would decide which of them gets the runs.
    async fn run_job(self: Arc<Self>) {
        let (worker, began, version) = (Arc::clone(&self), now(), self.plan.version);
        let work = async move |run: Run| {
            let due = run.due().duration_since(UNIX_EPOCH).expect("the clock is set");
            let message = due.as_secs() * 2 + version as u64;
            worker.log.record(Event::Delivered { message, step: Delivery::Began });
            worker.served(Call::Job);
            sleep(BODY).await;
            Ok::<_, Infallible>(())
        };
        let job = self.locks.job(format!("job:{version}")).ttl(TTL);
        self.record(Call::Job, began, job.every(SECOND, work).await);
    }

    /// Competes for the lead with the workers of the same version.
    async fn lead(self: Arc<Self>) {
        let (worker, began) = (Arc::clone(&self), now());
        let lead = self.locks.lead(format!("leader:{}", self.plan.version), async move |_| {
            worker.served(Call::Leader);
            worker.locks.stopping().await;
            Ok::<_, Infallible>(())
        });
        self.record(Call::Leader, began, lead.ttl(TTL).await);
    }

    /// Sleeps, and returns whether the worker is still running.
    async fn runs_after(&self, delay: Duration) -> bool {
        timeout(delay, self.locks.stopping()).await.is_err()
    }

    fn request(&self, key: Key) -> LockRequest {
        self.locks.lock(name(key)).ttl(TTL).wait(WAIT)
    }

    fn own_key(&self) -> OwnKey<'_> {
        OwnKey { key: (self.plan.number + 1) * RANGE + self.next_number() as Key, log: &self.log }
    }

    fn next_number(&self) -> u32 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    fn served(&self, call: Call) {
        self.log.record(Event::Served { client: self.plan.number, call });
    }

    /// Records the error of a call, if it has one.
    fn record(&self, call: Call, began: Duration, outcome: Result<(), LockError>) {
        if let Err(error) = outcome {
            self.log.record(failure(call, began, &error));
        }
    }
}

fn failure(call: Call, began: Duration, cause: &LockError) -> Event {
    let error = cause.to_string();
    if cause.is_lost() { Event::Lost { error } } else { Event::Failed { call, began, error } }
}

/// A key that only one call uses. Dropping it records the end of that call, even if the end of the process cancels it.
struct OwnKey<'a> {
    key: Key,
    log: &'a Log,
}

impl Drop for OwnKey<'_> {
    fn drop(&mut self) {
        self.log.record(Event::Unused { key: self.key });
    }
}

/// The name of a lock is its number, which the drill parses when it lists the locks.
fn name(key: Key) -> String {
    key.to_string()
}

/// Records each new socket of this process. The proxies cannot count them, because both versions have to use the
/// addresses that Sentinel and Cluster announce.
fn record_connections(log: Arc<Log>) {
    let mut known: BTreeSet<_> = sockets().collect();
    thread::spawn(move || {
        loop {
            for _ in sockets().filter(|socket| known.insert(socket.clone())) {
                log.record(Event::Connected);
            }
            thread::sleep(Duration::from_millis(20));
        }
    });
}

/// Returns a unique name for each open socket. A file that is closed meanwhile is skipped.
fn sockets() -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir("/proc/self/fd").expect("this is Linux");
    let targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:"))
}

/// Records the warnings and errors that are logged.
struct Warnings(Arc<Log>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::WARN
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let mut fields = Vec::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            fields.push(format!("{field}={value:?}"));
        });
        self.0.record(Event::Warned { text: fields.join(" ") });
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
