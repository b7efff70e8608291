//! Free locks on every store. All contenders take turns in one process, in blocks of milliseconds, because the speed
//! of a machine drifts within seconds.

use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use redis::aio::MultiplexedConnection;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::link;
use super::stores::Store;
use crate::bench::Bench;
use crate::contenders::{BY_HAND, Contender, Lock, Settings, connect_raw};
use crate::info::Info;
use crate::rounds::{Metric, Sample, Section, attempt};
use crate::stats::{float, median};
use crate::worker::{Clock, NamedWorkload, Worker};

const LATENCY: &[Metric] =
    &[Metric::ratio("time of a lone call", "µs"), CLIENT_CPU, SERVER_CPU, READS];
const THROUGHPUT: &[Metric] = &[Metric::rate("locks a second"), CLIENT_CPU, SERVER_CPU, READS];
const CLIENT_CPU: Metric = Metric::detail("client CPU per lock", "µs");
const SERVER_CPU: Metric = Metric::detail("server CPU per lock", "µs");
const READS: Metric = Metric::detail("socket reads of the server per lock", "");

const DESCRIPTION: &str = "Each task takes and releases locks that no other task wants, with an empty \
    body. The ratios are to the lock by hand.";

/// Number of keys that a lone task takes in turn.
const LONE_KEYS: usize = 150;

/// Measures a store with each number of tasks.
pub(super) async fn run(bench: &Bench, store: Store, tasks: &[usize]) -> Result<Vec<Section>> {
    let (url, _servers) = store.start(bench).await?;
    let mut sections = Vec::new();
    for &tasks in tasks {
        sections.push(measure(bench, store, store.name(), &url, tasks).await?);
    }
    Ok(sections)
}

pub(super) async fn over_a_link(bench: &Bench) -> Result<Vec<Section>> {
    let url = link::start(bench)?;
    let mut sections = Vec::new();
    for tasks in [1, 4, 16, 64] {
        let mut section = measure(bench, Store::Redis, "Redis over a link", &url, tasks).await?;
        section.description = format!(
            "The link adds {} ms to each round trip. {DESCRIPTION}",
            link::ROUND_TRIP.as_millis()
        );
        sections.push(section);
    }
    Ok(sections)
}

/// Measures all contenders together, in one process after another with some rounds in each, so that
/// no result depends on a single process.
async fn measure(
    bench: &Bench,
    store: Store,
    name: &str,
    url: &str,
    tasks: usize,
) -> Result<Section> {
    let (title, metrics, millis) = match tasks {
        1 => (format!("{name}, one task"), LATENCY, 20),
        _ => (format!("{name}, {tasks} tasks"), THROUGHPUT, 60),
    };
    // The other servers are slower, and report nothing about themselves.
    let is_redis = store == Store::Redis;
    let (metrics, millis) = if is_redis { (metrics, millis) } else { (&metrics[..2], 3 * millis) };
    let block = Block { tasks, time: Duration::from_millis(millis) };
    let mut section = Section::new(title, DESCRIPTION, metrics, &[BY_HAND]);
    section.is_column = true;
    let mut contenders = bench.chosen(store.contenders());
    if contenders.contains(&Contender::RawNative)
        && let Err(error) = Contender::RawNative.connect(url, Settings::default()).await
    {
        contenders.retain(|&contender| contender != Contender::RawNative);
        section.excluded.push((Contender::RawNative.name().to_owned(), error.to_string()));
    }
    let rounds = bench.pick(4, 1);
    for process in 0..bench.rounds() {
        let workload = Workload { contenders: contenders.clone(), rounds, block, is_redis };
        let workload = vec![NamedWorkload::new(NAME, workload)];
        let results = attempt(async {
            let workers =
                bench.start_workers_at(url, Contender::Raw, Settings::default(), workload);
            workers.await?.run().await
        });
        let results = results.await.unwrap_or_else(|error| {
            section.record("a process", process + 1, Err(error));
            [Vec::new()]
        });
        for Measured { contender, round, result } in results.into_iter().flatten() {
            section.record(contender.name(), process * rounds + round, result);
        }
    }
    Ok(section)
}

pub(super) const NAME: &str = "free_locks";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    contenders: Vec<Contender>,
    rounds: usize,
    block: Block,
    is_redis: bool,
}

/// What a contender does in each of its turns.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Block {
    tasks: usize,
    /// How long the tasks begin further calls.
    time: Duration,
}

/// The result of one block.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measured {
    contender: Contender,
    round: usize,
    result: Result<Sample, String>,
}

impl Workload {
    pub(super) async fn run(self, worker: &Worker, url: &str) -> Result<Vec<Measured>> {
        let mut redis = if self.is_redis { Some(connect_raw(url).await?) } else { None };
        let mut locks = Vec::new();
        for contender in self.contenders {
            let lock = match contender {
                Contender::Raw => Arc::clone(&worker.lock),
                _ => contender.connect(url, Settings::default()).await?,
            };
            locks.push((contender, lock));
        }
        let mut keys = self.block.new_keys()?;
        worker.begin().await?;
        let mut results = Vec::new();
        // The first blocks of a process are slow, so round 0 does not count.
        for round in 0..=self.rounds {
            for &(contender, ref lock) in &locks {
                let result = self.block.measure(lock, &keys, redis.as_mut()).await;
                if result.is_err() {
                    keys = self.block.new_keys()?; // the tasks may have left locks behind
                }
                if round > 0 {
                    let result = result.map_err(|error| format!("{error:#}"));
                    results.push(Measured { contender, round, result });
                }
            }
        }
        Ok(results)
    }
}

impl Block {
    fn new_keys(self) -> Result<Arc<[String]>> {
        let count = if self.tasks == 1 { LONE_KEYS } else { self.tasks };
        Ok((u64::from(getrandom::u32()?)..).take(count).map(|id| format!("order-{id}")).collect())
    }

    async fn measure(
        self,
        lock: &Arc<dyn Lock>,
        keys: &Arc<[String]>,
        mut redis: Option<&mut MultiplexedConnection>,
    ) -> Result<Sample> {
        // The caches are cold after the blocks of the other contenders.
        Self { time: self.time / 10, ..self }.run(lock, keys).await?;
        let before = server_counters(redis.as_deref_mut()).await?;
        let clock = Clock::start();
        let micros = self.run(lock, keys).await?;
        let (seconds, cpu) = (clock.seconds(), clock.cpu());
        let after = server_counters(redis).await?;
        let pairs = float(micros.len());
        let speed = if self.tasks == 1 { median(&micros) } else { pairs / seconds };
        let of_server = after.iter().zip(before).map(|(after, before)| (after - before) / pairs);
        Ok([speed, cpu / pairs * 1e6].into_iter().chain(of_server).collect())
    }

    /// Returns the latency of each pair, in microseconds.
    async fn run(self, lock: &Arc<dyn Lock>, keys: &Arc<[String]>) -> Result<Vec<f64>> {
        let (mut tasks, end) = (JoinSet::new(), Instant::now() + self.time);
        for task in 0..self.tasks {
            let (lock, keys) = (Arc::clone(lock), Arc::clone(keys));
            tasks.spawn(async move {
                let (mut micros, mut called) = (Vec::new(), Instant::now());
                for key in keys.iter().skip(task).step_by(self.tasks).cycle() {
                    lock.run(key, Box::pin(ready(()))).await?;
                    let returned = Instant::now();
                    micros.push((returned - called).as_secs_f64() * 1e6);
                    if returned >= end {
                        break;
                    }
                    called = returned;
                }
                anyhow::Ok(micros)
            });
        }
        let mut micros = Vec::new();
        while let Some(result) = tasks.join_next().await {
            micros.extend(result??);
        }
        Ok(micros)
    }
}

/// Returns the totals behind [`SERVER_CPU`] and [`READS`], if the server is Redis.
async fn server_counters(redis: Option<&mut MultiplexedConnection>) -> Result<Vec<f64>> {
    let Some(redis) = redis else { return Ok(Vec::new()) };
    let info = Info::read(redis).await?;
    Ok(vec![info.cpu()? * 1e6, info.number("total_reads_processed")?])
}
