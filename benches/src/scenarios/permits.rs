//! More tasks than permits, beside the semaphore of npm's `redis-semaphore`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Child, npm};
use lock_runtime::LockManager;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::link;
use crate::bench::Bench;
use crate::contenders::{Contender, Settings};
use crate::rounds::{Metric, Sample, Section, Statistic};
use crate::stats::{float, smallest_share};
use crate::worker::{Clock, LIMIT, NamedWorkload, Worker};

const METRICS: &[Metric] = &[
    Metric::plain("permits in use", "% of the time"),
    Metric::plain("turns of the unluckiest task", "% of the average"),
    Metric::plain("longest wait", "ms").with(Statistic::Greatest),
    Metric::plain("server CPU per turn", "µs"),
];

const PERMITS: u32 = 8;
const TASKS: u32 = 64;
const BODY: Duration = Duration::from_millis(50);

const RIVAL: &str = "redis-semaphore@5.8.0";
const RIVAL_CLIENT: &str = "ioredis@5.11.1";

pub(super) async fn run(bench: &Bench) -> Result<Section> {
    let url = link::start(bench)?;
    let time = Duration::from_secs(bench.pick(8, 1));
    let description = format!(
        "The tasks of one process take permits of one key for {} s, over a link of 1 ms. A body \
         sleeps for {} ms. `redis-semaphore` is a library for Node.js.",
        time.as_secs(),
        BODY.as_millis()
    );
    let title = format!("{PERMITS} permits for {TASKS} tasks");
    let mut section = Section::new(title, description, METRICS, &[]);
    let mut subjects = vec![(Contender::Guard.name(), false)];
    match Command::new("npm").arg("--version").output() {
        Ok(_) => subjects.push(("redis-semaphore 5.8.0, default retry 10 ms", true)),
        Err(_) => section.excluded.push((RIVAL.to_owned(), "npm is not installed".to_owned())),
    }
    section
        .measure(bench, &subjects, async |is_rival, _| {
            let before = bench.info().await?.cpu()?;
            let tasks =
                if is_rival { rival(&url, time).await? } else { this(bench, &url, time).await? };
            let cpu = bench.info().await?.cpu()? - before;
            bench.add_overlaps(beyond_the_permits(&tasks.concat()).try_into()?);
            Ok(sample(&tasks, time.as_secs_f64(), cpu))
        })
        .await
}

async fn this(bench: &Bench, url: &str, time: Duration) -> Result<Vec<Vec<Turn>>> {
    let workloads = vec![NamedWorkload::new(NAME, Workload { time })];
    let workers = bench.start_workers_at(url, Contender::Raw, Settings::default(), workloads);
    let [tasks] = workers.await?.run().await?;
    Ok(tasks)
}

async fn rival(url: &str, time: Duration) -> Result<Vec<Vec<Turn>>> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let target = here.join("target");
    fs::create_dir_all(&target)?;
    let mut node = Command::new("node");
    node.env("NODE_PATH", npm(&target, &[RIVAL, RIVAL_CLIENT]).await.join("node_modules"));
    node.arg(here.join("src/scenarios/permits.js")).arg(url);
    let numbers = [PERMITS.into(), TASKS.into(), BODY.as_millis(), time.as_millis()];
    let child = Child::spawn(node.args(numbers.map(|number| number.to_string())));
    ensure!(child.exited(LIMIT).await.success(), "{}", child.lines().join(" "));
    Ok(serde_json::from_str(&child.line_matching("[[", LIMIT).await)?)
}

/// Counts the bodies that began while all permits were in use.
fn beyond_the_permits(turns: &[Turn]) -> usize {
    let running = |at| turns.iter().filter(|turn| (turn.began..turn.ended).contains(&at)).count();
    turns.iter().filter(|turn| running(turn.began) > PERMITS as usize).count()
}

/// After `end`, the queue only drains, so later turns count neither for use nor for fairness.
fn sample(tasks: &[Vec<Turn>], end: f64, server_cpu: f64) -> Sample {
    let turns = tasks.concat();
    let used: f64 = turns.iter().map(|turn| turn.ended.min(end) - turn.began.min(end)).sum();
    let count = |task: &Vec<Turn>| task.iter().filter(|turn| turn.began < end).count();
    vec![
        100.0 * used / end / float(PERMITS),
        smallest_share(tasks.iter().map(count)),
        turns.iter().map(|turn| turn.began - turn.called).fold(0.0, f64::max) * 1e3,
        server_cpu * 1e6 / float(turns.len()),
    ]
}

pub(super) const NAME: &str = "permits";

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Workload {
    time: Duration,
}

/// A call and its body, in seconds since the start.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Turn {
    called: f64,
    began: f64,
    ended: f64,
}

impl Workload {
    /// Returns the turns of each task.
    pub(super) async fn run(self, worker: &Worker, url: &str) -> Result<Vec<Vec<Turn>>> {
        let locks = LockManager::builder().key_prefix("").replicas(0).connect(url).await?;
        let clock = worker.begin().await?;
        let tasks: JoinSet<_> = (0..TASKS).map(|_| self.take_turns(locks.clone(), clock)).collect();
        tasks.join_all().await.into_iter().collect()
    }

    async fn take_turns(self, locks: LockManager, clock: Clock) -> Result<Vec<Turn>> {
        let mut turns = Vec::new();
        while clock.started.elapsed() < self.time {
            let called = clock.seconds();
            let guard = locks.lock("export").permits(PERMITS).wait(LIMIT).await?;
            let began = clock.seconds();
            sleep(BODY).await;
            turns.push(Turn { called, began, ended: clock.seconds() });
            guard.release().await?;
        }
        Ok(turns)
    }
}
