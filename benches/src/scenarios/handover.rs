//! The time from a release in one process to the body in another.
//!
//! A waiter that polls starts its timer when it asks for the lock. If the release always came at the same time after
//! that, it would always hit the same phase of the poll. So the holder keeps the lock for a random time, whose range
//! is a multiple of every fixed retry interval.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until};

use crate::bench::Bench;
use crate::contenders::{Contender, Retry, Settings, is_ours};
use crate::machine::{self, AtomicDuration};
use crate::rounds::{Metric, Section, Statistic, attempt};
use crate::stats::random_up_to;
use crate::worker::{NamedWorkload, Worker};

const METRICS: &[Metric] =
    &[Metric::plain("time from the release to the next body", "ms").with(Statistic::Trials)];

const DESCRIPTION: &str = "One process holds a lock on a local Redis, and another one waits for \
    it. The holder releases it after a random time, so that the release can come at any point \
    between two retries of the waiter. The table shows the time from the end of the first body to \
    the start of the second.";

/// How long after the holder the waiter asks for the lock.
const LEAD: Duration = Duration::from_millis(5);

/// The least time for which the waiter waits.
const MIN_WAIT: Duration = Duration::from_millis(10);

/// The time that the schedule leaves for a hand-over before the next trial starts.
const GAP: Duration = Duration::from_millis(10);

pub(super) async fn run(bench: &Bench) -> Result<Section> {
    let (subjects, excluded) = bench.waiters();
    let mut section = Section::new("Hand-over to another process", DESCRIPTION, METRICS, &[]);
    section.excluded = excluded;
    for round in 1..=bench.rounds() {
        for (name, (contender, settings)) in &subjects {
            let count = bench.pick(if is_ours(name) { 170 } else { 45 }, 10);
            let trials = schedule(count, Retry::of(name) == Some(Retry::Default))?;
            match attempt(measure(bench, *contender, *settings, trials)).await {
                Ok(times) => {
                    let before = section.row(name).map_or(0, |row| row.samples.len());
                    for (time, number) in times.into_iter().zip(before + 1..) {
                        section.record(name, number, Ok(vec![time]));
                    }
                }
                Err(error) => section.record(name, round, Err(error)),
            }
            section.add_overlaps(name, bench.take_overlaps());
        }
    }
    Ok(section)
}

/// Plans trials on a key each.
///
/// Those of a slow poll run side by side, which saves minutes: a few hundred commands a second cannot distort tens of
/// milliseconds. The others run one at a time, because trials beside them would keep the cores awake.
fn schedule(count: usize, polls_slowly: bool) -> Result<Vec<Trial>> {
    let range = Duration::from_millis(if polls_slowly { 400 } else { 20 });
    let (mut trials, mut start) = (Vec::new(), GAP);
    for _ in 0..count {
        let hold = LEAD + MIN_WAIT + random_up_to(range)?;
        trials.push(Trial { start, hold });
        start += if polls_slowly { GAP } else { hold + GAP };
    }
    Ok(trials)
}

/// Returns the times of the hand-overs in milliseconds.
async fn measure(
    bench: &Bench,
    contender: Contender,
    settings: Settings,
    trials: Vec<Trial>,
) -> Result<Vec<f64>> {
    let workload = |holds| NamedWorkload::new(NAME, Workload { holds, trials: trials.clone() });
    let workers = bench.start_workers(contender, settings, [true, false].map(workload).into());
    let [holders, waiters]: [Vec<Call>; 2] = workers.await?.run().await?;
    let mut times = Vec::new();
    for (holder, waiter) in holders.iter().zip(&waiters) {
        // The workers' detector knows no keys, so it cannot judge trials that run side by side.
        bench.add_overlaps((waiter.began < holder.ended && holder.began < waiter.ended).into());
        // A stall may have kept one process from its schedule, so that the waiter did not have to wait.
        if (holder.began..holder.ended).contains(&waiter.called) {
            times.push(waiter.began.saturating_sub(holder.ended).as_secs_f64() * 1e3);
        }
    }
    ensure!(!times.is_empty(), "no trial had a hand-over");
    Ok(times)
}

pub(super) const NAME: &str = "handover";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    /// Whether this process is the holder.
    holds: bool,
    trials: Vec<Trial>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Trial {
    /// When the holder asks for the lock, counted from the start gate.
    start: Duration,
    hold: Duration,
}

/// The times of a call and its body, by the clock that all processes share.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    called: Duration,
    began: Duration,
    ended: Duration,
}

impl Workload {
    /// Returns the call of each trial.
    pub(super) async fn run(self, worker: Arc<Worker>) -> Result<Vec<Call>> {
        worker.lock.run(&format!("warm-up-{}", self.holds), Box::pin(async {})).await?;
        let started = Instant::from_std(worker.begin().await?.started);
        let mut calls = JoinSet::new();
        for (number, Trial { start, hold }) in self.trials.into_iter().enumerate() {
            sleep_until(started + if self.holds { start } else { start + LEAD }).await;
            let call = call(Arc::clone(&worker), number, self.holds.then_some(hold));
            calls.spawn(async move { (number, call.await) });
        }
        let mut calls = calls.join_all().await;
        calls.sort_by_key(|(number, _)| *number);
        calls.into_iter().map(|(_, call)| call).collect()
    }
}

async fn call(worker: Arc<Worker>, number: usize, hold: Option<Duration>) -> Result<Call> {
    let times = Arc::new([AtomicDuration::default(), AtomicDuration::default()]);
    let body_times = Arc::clone(&times);
    let body = async move {
        body_times[0].store(machine::now());
        if let Some(hold) = hold {
            // Tokio's timers round to milliseconds, which would put the release in phase with a retry after 1 ms.
            spawn_blocking(move || thread::sleep(hold)).await.expect("sleeping cannot fail");
        }
        body_times[1].store(machine::now());
    };
    let (key, called) = (format!("trial-{number}"), machine::now());
    worker.lock.run(&key, Box::pin(body)).await?;
    Ok(Call { called, began: times[0].load(), ended: times[1].load() })
}
