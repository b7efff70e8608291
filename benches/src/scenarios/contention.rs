//! The workload of `hot_key` and `rush`: many tasks take the same key repeatedly.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use crate::machine::AtomicDuration;
use crate::stats::random_up_to;
use crate::worker::Worker;

pub(super) const KEY: &str = "account";

/// The usual number of tasks.
pub(super) const TASKS: usize = 16;

/// The tasks start at random moments within this time, and their turns count from its end. Tasks that started together
/// would retry together, and only one of them could win each time. That would overstate the waits of locks that poll.
pub(super) const ARRIVAL: Duration = Duration::from_millis(100);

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
