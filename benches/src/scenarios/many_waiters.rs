//! A thousand waiters for one key.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout_at};

use crate::bench::Bench;
use crate::contenders::is_ours;
use crate::machine::{self, AtomicDuration};
use crate::rounds::{Metric, Section};
use crate::stats::{float, random_up_to};
use crate::worker::{NamedWorkload, Worker};

const KEY: &str = "concert";

const WAITERS: u32 = 1_000;

const METRICS: &[Metric] = &[
    Metric::plain("commands a second while they wait", ""),
    Metric::plain("server CPU while they wait", "% of a core"),
    Metric::rate("waiters served a second after the release"),
    Metric::detail("waiters served", "%"),
];

/// The waiters arrive at random moments within this time. If they arrived together, those that poll would retry
/// together, and only a few of them could be served each time.
const ARRIVAL: Duration = Duration::from_millis(400);

/// The time from the start until the load is measured.
const SETTLE: Duration = Duration::from_secs(1);

/// When the holder and the waiters act, counted from the start.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Schedule {
    /// The holder releases the lock.
    release: Duration,
    /// The remaining waiters are abandoned.
    end: Duration,
}

pub(super) async fn run(bench: &Bench) -> Result<Section> {
    let drain = Duration::from_secs(bench.pick(2, 1));
    let description = format!(
        "One process holds a lock on a local Redis, and 1,000 tasks of another process wait for it. \
         Then the lock is released, and each waiter takes it for a body that only yields, until all \
         are served or {} s have passed. With the short retry interval, the waiters send as many \
         commands as the machine can handle.",
        drain.as_secs()
    );
    let (subjects, excluded) = bench.waiters();
    let mut section = Section::new("1,000 waiters for one key", description, METRICS, &[]);
    section.excluded = excluded;
    section
        .measure(bench, &subjects, async |(contender, settings), _| {
            // Most of our waiters poll every 5 to 6 s. A shorter window could fall between two of their polls.
            let seconds = if is_ours(contender.name()) { bench.pick(11, 1) } else { 1 };
            let window = Duration::from_secs(seconds);
            let release = SETTLE + 2 * window + Duration::from_millis(500);
            let schedule = Schedule { release, end: release + drain };
            let workloads = vec![
                NamedWorkload::new(HOLD, Hold { schedule }),
                NamedWorkload::new(WAIT, Wait { schedule }),
            ];
            let workers = bench.start_workers(contender, settings, workloads).await?;
            workers.start()?;
            sleep(SETTLE).await;
            let cpu = server_load(bench, window).await?;
            let commands = commands_a_second(bench, window).await;

            let [released, last]: [LastBody; 2] = workers.results().await?;
            ensure!(last.bodies > 0, "none of the waiters got the lock");
            let drained = last.bodies == WAITERS;
            let seconds = match last.end.saturating_sub(released.end) {
                time if drained => time,
                _ => drain,
            }
            .as_secs_f64();
            let bodies = f64::from(last.bodies);
            Ok(vec![commands, cpu * 100.0, bodies / seconds, bodies / f64::from(WAITERS) * 100.0])
        })
        .await
}

/// Returns the share of a core that the server uses.
async fn server_load(bench: &Bench, window: Duration) -> Result<f64> {
    let (before, began) = (bench.info().await?.cpu()?, Instant::now());
    sleep(window).await;
    Ok((bench.info().await?.cpu()? - before) / began.elapsed().as_secs_f64())
}

/// Counts the commands of clients. It has a window of its own, because `MONITOR` adds to the server's load.
async fn commands_a_second(bench: &Bench, window: Duration) -> f64 {
    let (log, began) = (bench.record_commands(), Instant::now());
    sleep(window).await;
    log.settle().await;
    let seconds = began.elapsed().as_secs_f64();
    float(log.count(|entry| !entry.from_script())) / seconds
}

/// The end of the last body, by the clock that all processes share.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LastBody {
    end: Duration,
    bodies: u32,
}

pub(super) const HOLD: &str = "hold";

/// Holds the lock.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Hold {
    schedule: Schedule,
}

impl Hold {
    pub(super) async fn run(self, worker: Arc<Worker>) -> Result<LastBody> {
        let end = Arc::new(AtomicDuration::default());
        let (body_worker, body_end) = (Arc::clone(&worker), Arc::clone(&end));
        let body = async move {
            let running = body_worker.overlaps.enter();
            body_worker.begin().await.expect("the start gate failed");
            sleep(self.schedule.release).await;
            drop(running);
            body_end.store(machine::now());
        };
        worker.lock.run(KEY, Box::pin(body)).await?;
        Ok(LastBody { end: end.load(), bodies: 1 })
    }
}

pub(super) const WAIT: &str = "wait";

/// Waits for the lock in many tasks at once.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Wait {
    schedule: Schedule,
}

impl Wait {
    pub(super) async fn run(self, worker: Arc<Worker>) -> Result<LastBody> {
        worker.lock.run("warm-up", Box::pin(async {})).await?;
        let clock = worker.begin().await?;
        let deadline = Instant::from_std(clock.started) + self.schedule.end;
        let end = Arc::new(AtomicDuration::default());
        let mut tasks = JoinSet::new();
        for _ in 0..WAITERS {
            let (worker, end) = (Arc::clone(&worker), Arc::clone(&end));
            let arrival = random_up_to(ARRIVAL)?;
            tasks.spawn(async move {
                sleep(arrival).await;
                let body_worker = Arc::clone(&worker);
                let body = async move {
                    let running = body_worker.overlaps.enter();
                    yield_now().await;
                    drop(running);
                    end.store(machine::now());
                };
                worker.lock.run(KEY, Box::pin(body)).await
            });
        }
        let mut bodies = 0;
        while let Ok(Some(result)) = timeout_at(deadline, tasks.join_next()).await {
            result??;
            bodies += 1;
        }
        Ok(LastBody { end: end.load(), bodies })
    }
}
