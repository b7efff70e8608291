//! Holders, waiters and new calls, while a server replies to every request, but late.
//!
//! A trial has to outlast the ttl, and mostly sleeps. So all trials of a store run side by side, each with its own
//! process, relay and keys.

use std::future::ready;
use std::process;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use futures_util::future::join_all;
use harness::Mode;
use lock_runtime::{LockError, LockManager, redis_lock};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use super::stores::{Store, behind_proxy};
use crate::bench::Bench;
use crate::contenders::{Contender, Lock, Settings};
use crate::machine::AtomicDuration;
use crate::rounds::{Metric, Sample, Section, Statistic, attempt};
use crate::stats::{float, median, quantile};
use crate::worker::{NamedWorkload, Worker};

/// In seconds. 0.8 and 1.2 are on either side of the default of `Builder::timeout`.
const DELAYS: &[f64] = &[0.0, 0.4, 0.8, 1.2, 2.0, 3.0, 4.0];

const HOLDERS: usize = 10;
const WAITERS: usize = 5;

/// The time from the start of one call for a free key to the start of the next.
const CALL_INTERVAL: Duration = Duration::from_millis(500);
const CALL_WAIT: Duration = Duration::from_secs(15);

const METRICS: &[Metric] = &[
    Metric::share("calls served"),
    Metric::share("locks kept"),
    Metric::share("waiters served"),
    Metric::plain("new connections", ""),
    Metric::plain("median wait", "s"),
    Metric::plain("longest wait", "s").with(Statistic::Greatest),
    Metric::share("by hand: calls served"),
    Metric::share("by hand: locks kept"),
    Metric::plain("by hand: median wait", "s"),
];

pub(super) async fn run(bench: &Bench) -> Result<Vec<Section>> {
    let (calls, delays) = bench.pick((70, DELAYS), (4, &DELAYS[..2]));
    let description = format!(
        "A process with default settings holds {HOLDERS} locks with a ttl of {} s, and has {WAITERS} \
         waiters for one of them. A relay then delays each reply for a period of {} s, in which \
         the process makes {calls} calls for free keys, each with a `wait` of {} s. The waits in \
         the table are those of the calls that were served. The last three columns are the lock \
         by hand, which here renews and has no timeout. The others are `redis_lock`.",
        Settings::default().ttl.as_secs(),
        (CALL_INTERVAL * calls).as_secs(),
        CALL_WAIT.as_secs()
    );
    let mut sections = Vec::new();
    for store in [Store::Redis, Store::Postgres, Store::Etcd, Store::ZooKeeper] {
        let (url, _servers) = store.start(bench).await?;
        let trials = Trials { bench, url: &url, calls, starting: Mutex::new(()) };
        let title = format!("Late replies from {}", store.name());
        let mut section = Section::new(title, &description, METRICS, &[]);
        for round in 1..=bench.rounds() {
            let row = |&delay| attempt(trials.compare(Duration::from_secs_f64(delay)));
            for (delay, sample) in delays.iter().zip(join_all(delays.iter().map(row)).await) {
                section.record(&format!("{delay} s late"), round, sample);
            }
        }
        sections.push(section);
    }
    Ok(sections)
}

/// What the trials of one store share.
struct Trials<'a> {
    bench: &'a Bench,
    url: &'a str,
    calls: u32,
    /// Lets one worker start at a time. The locks by hand would otherwise race to create their table in PostgreSQL.
    starting: Mutex<()>,
}

impl Trials<'_> {
    /// Returns the values of the [`METRICS`] for one delay.
    async fn compare(&self, delay: Duration) -> Result<Sample> {
        let ((ours, connections), (by_hand, _)) = tokio::try_join!(
            self.measure(Contender::Attribute, delay),
            self.measure(Contender::Raw, delay)
        )?;
        Ok(vec![
            100.0 * float(ours.waits.len()) / float(self.calls),
            100.0 * float(ours.locks_kept) / float(HOLDERS),
            100.0 * float(ours.waiters_served) / float(WAITERS),
            float(connections),
            median(&ours.waits),
            quantile(&ours.waits, 1000),
            100.0 * float(by_hand.waits.len()) / float(self.calls),
            100.0 * float(by_hand.locks_kept) / float(HOLDERS),
            median(&by_hand.waits),
        ])
    }

    /// Runs one trial, and also returns the number of connections that were opened after the delay began.
    async fn measure(&self, contender: Contender, delay: Duration) -> Result<(Outcome, u64)> {
        let (url, proxy) = behind_proxy(self.url)?;
        let settings = Settings {
            wait: CALL_WAIT,
            renewed: true,
            has_response_timeout: false,
            ..Settings::default()
        };
        let workload = Workload { calls: self.calls, has_queue: contender != Contender::Raw };
        let workloads = vec![NamedWorkload::new(NAME, workload)];
        let workers = {
            let _turn = self.starting.lock().await;
            self.bench.start_workers_at(&url, contender, settings, workloads).await?
        };
        let connections = proxy.connections();
        proxy.to_client(Mode::Delay(delay));
        workers.start()?;
        sleep(CALL_INTERVAL * self.calls).await;
        proxy.to_client(Mode::Pass);
        let [outcome] = workers.results().await?;
        Ok((outcome, proxy.connections() - connections))
    }
}

pub(super) const NAME: &str = "late_replies";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    calls: u32,
    has_queue: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// For each call that succeeded, the seconds until its body began.
    waits: Vec<f64>,
    locks_kept: usize,
    waiters_served: usize,
}

impl Workload {
    pub(super) async fn run(self, worker: &Worker) -> Result<Outcome> {
        worker.lock.run(&key("warm-up", 0), Box::pin(ready(()))).await?;
        let (release, released) = watch::channel(());
        let holders = start_holders(&worker.lock, &released).await?;
        let waiters = if self.has_queue { start_waiters().await? } else { JoinSet::new() };

        worker.begin().await?;
        let (mut calls, mut ticks) = (JoinSet::new(), interval(CALL_INTERVAL));
        ticks.tick().await; // the first tick is immediate
        for number in 0..self.calls.try_into()? {
            calls.spawn(call(Arc::clone(&worker.lock), key("free", number)));
            ticks.tick().await;
        }
        drop(release);
        Ok(Outcome {
            waits: calls.join_all().await.into_iter().flatten().collect(),
            locks_kept: holders.join_all().await.into_iter().flatten().count(),
            waiters_served: waiters.join_all().await.into_iter().flatten().count(),
        })
    }
}

/// Returns when all bodies run. They end when the sender of `released` is dropped.
async fn start_holders(
    lock: &Arc<dyn Lock>,
    released: &watch::Receiver<()>,
) -> Result<JoinSet<Result<()>>> {
    let mut holders = JoinSet::new();
    for number in 0..HOLDERS {
        let (lock, mut released) = (Arc::clone(lock), released.clone());
        let (notify, begun) = oneshot::channel();
        let body = Box::pin(async move {
            let _ = notify.send(());
            let _ = released.changed().await;
        });
        holders.spawn(async move { lock.run(&key("held", number), body).await });
        begun.await.context("a holder failed before the delay began")?;
    }
    Ok(holders)
}

/// Returns when the server has queued all waiters, behind the first holder.
async fn start_waiters() -> Result<JoinSet<Result<(), LockError>>> {
    let (locks, key) = (LockManager::current()?, key("held", 0));
    let mut waiters: JoinSet<_> = (0..WAITERS).map(|_| wait_for(key.clone())).collect();
    while locks.waiters(&*key).await?.unwrap_or_default().len() < WAITERS {
        if let Some(result) = waiters.try_join_next() {
            bail!("a waiter ended before the delay began: {result:?}");
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(waiters)
}

/// Waits for longer than the holders run, but ends before `worker::LIMIT` would discard the whole trial.
#[redis_lock(key = "<key>", ttl = "30s", wait = "50s")]
async fn wait_for(key: String) -> Result<(), LockError> {
    Ok(())
}

/// Takes and releases a lock, and returns the seconds until its body began.
async fn call(lock: Arc<dyn Lock>, key: String) -> Result<f64> {
    let (called, wait) = (Instant::now(), Arc::new(AtomicDuration::default()));
    let in_body = Arc::clone(&wait);
    lock.run(&key, Box::pin(async move { in_body.store(called.elapsed()) })).await?;
    Ok(wait.load().as_secs_f64())
}

/// Returns a key that no other trial uses.
fn key(kind: &str, number: usize) -> String {
    format!("{kind}-{}-{number}", process::id())
}
