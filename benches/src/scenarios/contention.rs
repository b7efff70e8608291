//! Many tasks take the same key repeatedly.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use super::link;
use crate::bench::{Bench, Workers};
use crate::contenders::{Contender, Settings, is_ours};
use crate::machine::AtomicDuration;
use crate::rounds::{Metric, Section, Statistic};
use crate::stats::{float, quantile, random_up_to, smallest_share};
use crate::worker::{NamedWorkload, Worker};

pub(super) const KEY: &str = "account";

const METRICS: &[Metric] = &[
    Metric::plain("longest wait", "ms").with(Statistic::Greatest),
    Metric::plain("median wait", "ms"),
    Metric::rate("turns a second"),
    Metric::plain("turns of the unluckiest task", "% of the average"),
    Metric::plain("commands per turn", ""),
    Metric::plain("server CPU per turn", "µs"),
    Metric::detail("commands per turn, with those of scripts", ""),
];

/// The tasks start at random moments within this time, and their turns count from its end. Tasks that started together
/// would retry together, and only one of them could win each time. That would overstate the waits of locks that poll.
const ARRIVAL: Duration = Duration::from_millis(100);

/// The contending processes, and the tasks of each.
#[derive(Debug, Clone, Copy)]
pub(super) struct Variant {
    title: &'static str,
    processes: usize,
    tasks: usize,
    has_link: bool,
}

pub(super) const ONE_PROCESS: Variant =
    Variant { title: "A hot key", processes: 1, tasks: 16, has_link: false };

pub(super) const OVER_A_LINK: Variant =
    Variant { title: "A hot key over a link", has_link: true, ..ONE_PROCESS };

pub(super) const FOUR_PROCESSES: Variant =
    Variant { title: "A hot key in four processes", processes: 4, tasks: 4, has_link: false };

pub(super) async fn run(bench: &Bench, variant: Variant) -> Result<Section> {
    let time = bench.pick(Duration::from_secs(1), Duration::from_millis(200));
    let description = match variant {
        Variant { has_link: true, .. } => format!(
            "16 tasks take one key again and again, over a link that adds {} ms to each round trip.",
            link::ROUND_TRIP.as_millis()
        ),
        Variant { processes: 1, .. } => format!(
            "16 tasks take one key on a local Redis again and again, with a body that only \
             yields. A wait lasts from the call to the start of the body. A round lasts {} s. A \
             wait of about that length means that a task did not get the lock until the others \
             had stopped.",
            (ARRIVAL + time).as_secs_f32()
        ),
        Variant { processes, tasks, .. } => format!(
            "{processes} processes with {tasks} tasks each take one key on a local Redis again and again."
        ),
    };
    let url = if variant.has_link { link::start(bench)? } else { bench.url() };
    let (mut subjects, excluded) = bench.waiters();
    for hot in bench.chosen(&[Contender::Hot]) {
        let after_ours = subjects.partition_point(|(name, _)| is_ours(name));
        subjects.insert(after_ours, (hot.name().to_owned(), (hot, Settings::default())));
    }
    let mut section = Section::new(variant.title, description, METRICS, &[]);
    section.excluded = excluded;
    // Counts hardly vary, so one pass serves all rounds of a subject.
    let mut counted = vec![None; subjects.len()];
    let numbered: Vec<_> = subjects.iter().map(|(name, _)| name).zip(0..).collect();
    section
        .measure(bench, &numbered, async |index: usize, _| {
            let (_, (contender, settings)) = subjects[index];
            let start = |time| variant.start(bench, &url, contender, settings, time);
            let (total, server_cpu) = contend(bench, start(time).await?).await?;
            let (sent, executed) = match counted[index] {
                Some(counts) => counts,
                None => *counted[index].insert(commands(bench, start(time / 2).await?).await?),
            };
            Ok(vec![
                quantile(&total.waits, 1000),
                quantile(&total.waits, 500),
                float(total.per_task.iter().sum::<u64>()) / time.as_secs_f64(),
                smallest_share(total.per_task),
                sent,
                server_cpu * 1e6 / float(total.acquisitions),
                executed,
            ])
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
        settings: Settings,
        time: Duration,
    ) -> Result<Workers> {
        let workload = NamedWorkload::new(NAME, Workload { tasks: self.tasks, time });
        let () = bench.query(&redis::cmd("FLUSHALL")).await?;
        bench.start_workers_at(url, contender, settings, vec![workload; self.processes]).await
    }
}

pub(super) const NAME: &str = "contention";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    pub(super) tasks: usize,
    pub(super) time: Duration,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// In milliseconds.
    pub(super) waits: Vec<f64>,
    /// The number of bodies that each task began in time.
    pub(super) per_task: Vec<u64>,
    /// All bodies, including those before and after the time that counts.
    pub(super) acquisitions: u64,
}

impl Outcome {
    pub(super) fn merge(mut self, other: Self) -> Self {
        self.waits.extend(other.waits);
        self.per_task.extend(other.per_task);
        self.acquisitions += other.acquisitions;
        self
    }
}

impl Workload {
    pub(super) async fn run(self, worker: Arc<Worker>) -> Result<Outcome> {
        self.run_with(worker, yield_now).await
    }

    /// Runs the tasks with `work` as their body.
    pub(super) async fn run_with<F: Future<Output = ()> + Send + 'static>(
        self,
        worker: Arc<Worker>,
        work: impl Fn() -> F + Clone + Send + 'static,
    ) -> Result<Outcome> {
        worker.lock.run("warm-up", Box::pin(async {})).await?;
        let clock = worker.begin().await?;
        let window = clock.started + ARRIVAL..clock.started + ARRIVAL + self.time;
        let mut tasks = JoinSet::new();
        for _ in 0..self.tasks {
            tasks.spawn(acquire_repeatedly(Arc::clone(&worker), window.clone(), work.clone()));
        }
        let mut total = Outcome::default();
        while let Some(result) = tasks.join_next().await {
            total = total.merge(result??);
        }
        Ok(total)
    }
}

async fn acquire_repeatedly<F: Future<Output = ()> + Send + 'static>(
    worker: Arc<Worker>,
    window: Range<Instant>,
    work: impl Fn() -> F,
) -> Result<Outcome> {
    sleep(random_up_to(ARRIVAL)?).await;
    let mut outcome = Outcome { per_task: vec![0], ..Outcome::default() };
    let waited = Arc::new(AtomicDuration::default());
    loop {
        let called = Instant::now();
        if called >= window.end {
            return Ok(outcome);
        }
        let (body_worker, body_waited) = (Arc::clone(&worker), Arc::clone(&waited));
        let work = work();
        let body = async move {
            let running = body_worker.overlaps.enter();
            body_waited.store(called.elapsed());
            work.await;
            drop(running);
        };
        worker.lock.run(KEY, Box::pin(body)).await?;
        outcome.acquisitions += 1;
        let wait = waited.load();
        outcome.waits.push(wait.as_secs_f64() * 1e3);
        if window.contains(&(called + wait)) {
            outcome.per_task[0] += 1;
        }
    }
}
