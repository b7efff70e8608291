//! Many tasks take the same key repeatedly.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, yield_now};

use super::link;
use crate::bench::{Bench, Workers};
use crate::contenders::{Contender, Settings};
use crate::machine::AtomicDuration;
use crate::rounds::{Metric, Section};
use crate::stats::{float, quantile};
use crate::worker::{NamedWorkload, Worker};

const KEY: &str = "account";

const METRICS: &[Metric] = &[
    Metric::ratio("acquisitions", "1/s"),
    Metric::plain("server CPU per acquisition", "µs"),
    Metric::plain("most / fewest per task", ""),
    Metric::plain("wait p50", "ms"),
    Metric::plain("longest wait", "ms"),
    Metric::plain("commands per acquisition", ""),
    Metric::plain("with those of scripts", ""),
];

/// The contending processes, and the tasks of each.
#[derive(Debug, Clone, Copy)]
pub(super) struct Variant {
    title: &'static str,
    processes: usize,
    tasks: usize,
    has_link: bool,
}

pub(super) const ONE_PROCESS: Variant =
    Variant { title: "16 tasks on one key", processes: 1, tasks: 16, has_link: false };

pub(super) const OVER_A_LINK: Variant =
    Variant { title: "16 tasks on one key over a link of 1 ms", has_link: true, ..ONE_PROCESS };

pub(super) const FOUR_PROCESSES: Variant = Variant {
    title: "4 processes with 4 tasks each on one key",
    processes: 4,
    tasks: 4,
    has_link: false,
};

pub(super) async fn run(bench: &Bench, variant: Variant) -> Result<Section> {
    let time = bench.pick(Duration::from_millis(600), Duration::from_millis(200));
    let description = format!(
        "All tasks take the same key repeatedly for {time:?}. The body yields once to other tasks. A \
         wait lasts from the call to the beginning of the body. Commands are those that clients send."
    );
    let url = if variant.has_link { link::start(bench)? } else { bench.url() };
    let (subjects, excluded) = bench.participants(Contender::check_waits);
    let mut section = Section::new(variant.title, description, METRICS, &["raw"]);
    section.excluded = excluded;
    section
        .measure(bench, &subjects, async |contender, _| {
            let start = |time| variant.start(bench, &url, contender, time);
            let (total, server_cpu) = contend(bench, start(time).await?).await?;
            let (sent, executed) = commands(bench, start(time / 4).await?).await?;
            let rate = float(total.per_task.iter().sum::<u64>()) / time.as_secs_f64();
            let [most, fewest] = [total.per_task.iter().max(), total.per_task.iter().min()];
            let values = vec![
                rate,
                server_cpu * 1e6 / float(total.acquisitions),
                float(most.copied().unwrap_or(0)) / float(fewest.copied().unwrap_or(0)),
                quantile(&total.waits, 500),
                quantile(&total.waits, 1000),
                sent,
                executed,
            ];
            Ok(values)
        })
        .await
}

/// Runs the measured pass, and also returns the server's processor time in seconds.
async fn contend(bench: &Bench, workers: Workers) -> Result<(Outcome, f64)> {
    let before = bench.info().await?.cpu()?;
    workers.start()?;
    let total = workers.all_results().await?.into_iter().fold(Outcome::default(), Outcome::merge);
    Ok((total, bench.info().await?.cpu()? - before))
}

/// Runs the counting pass and returns the commands per acquisition: those of clients, and all.
async fn commands(bench: &Bench, workers: Workers) -> Result<(f64, f64)> {
    let log = bench.record_commands();
    workers.start()?;
    let results: Vec<Outcome> = workers.all_results().await?;
    log.settle().await;
    let commands = log.count(|entry| !entry.from_script());
    let acquisitions = float(results.iter().map(|result| result.acquisitions).sum::<u64>());
    Ok((float(commands) / acquisitions, float(log.count(|_| true)) / acquisitions))
}

impl Variant {
    async fn start(
        self,
        bench: &Bench,
        url: &str,
        contender: Contender,
        time: Duration,
    ) -> Result<Workers> {
        let workload = NamedWorkload::new(NAME, Workload { tasks: self.tasks, time });
        let () = bench.query(&redis::cmd("FLUSHALL")).await?;
        bench
            .start_workers_at(url, contender, Settings::default(), vec![workload; self.processes])
            .await
    }
}

pub(super) const NAME: &str = "contention";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    tasks: usize,
    time: Duration,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// In milliseconds.
    waits: Vec<f64>,
    /// The number of bodies that each task began in time.
    per_task: Vec<u64>,
    /// All bodies, including those of calls that were still waiting at the end.
    acquisitions: u64,
}

impl Outcome {
    fn merge(mut self, other: Self) -> Self {
        self.waits.extend(other.waits);
        self.per_task.extend(other.per_task);
        self.acquisitions += other.acquisitions;
        self
    }
}

impl Workload {
    pub(super) async fn run(self, worker: Arc<Worker>) -> Result<Outcome> {
        worker.lock.run("warm-up", Box::pin(async {})).await?;
        let clock = worker.begin().await?;
        let end = clock.started + self.time;
        let mut tasks = JoinSet::new();
        for _ in 0..self.tasks {
            tasks.spawn(acquire_repeatedly(Arc::clone(&worker), end));
        }
        let mut total = Outcome::default();
        while let Some(result) = tasks.join_next().await {
            total = total.merge(result??);
        }
        Ok(total)
    }
}

async fn acquire_repeatedly(worker: Arc<Worker>, end: Instant) -> Result<Outcome> {
    let mut outcome = Outcome { per_task: vec![0], ..Outcome::default() };
    let waited = Arc::new(AtomicDuration::default());
    loop {
        let called = Instant::now();
        if called >= end {
            return Ok(outcome);
        }
        let (body_worker, body_waited) = (Arc::clone(&worker), Arc::clone(&waited));
        let body = async move {
            let running = body_worker.overlaps.enter();
            body_waited.store(called.elapsed());
            yield_now().await;
            drop(running);
        };
        worker.lock.run(KEY, Box::pin(body)).await?;
        outcome.acquisitions += 1;
        let wait = waited.load();
        outcome.waits.push(wait.as_secs_f64() * 1e3);
        if called + wait < end {
            outcome.per_task[0] += 1;
        }
    }
}
