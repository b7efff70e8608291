//! The round trips of `once` and `replay`, on each store that has them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::{Mode, Proxy};
use lock_runtime::{LockManager, LockRequest};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::stores::{Store, behind_proxy};
use crate::bench::Bench;
use crate::contenders::{Contender, Settings};
use crate::machine;
use crate::rounds::{Metric, Section};
use crate::stats::median;
use crate::worker::{LIMIT, NamedWorkload, Worker};

const METRICS: &[Metric] = &[
    Metric::plain("first call", "round trips"),
    Metric::plain("duplicate", "round trips"),
    Metric::plain("duplicate without `replay`", "round trips"),
    Metric::plain("last of 1,000 waiters", "round trips"),
];

const DESCRIPTION: &str = "Calls with `once` and `replay`, and a result of 1,000 bytes, over a link \
                           of 30 ms. Round trips are median times in multiples of a `PING` over such \
                           a link, so they include the work of client and server. In the last \
                           column, 1,000 callers in three processes wait for one result, and the \
                           time counts from the end of the work.";

const ONE_WAY_DELAY: Duration = Duration::from_millis(15);
const RESULT_BYTES: usize = 1_000;
const AWAITED: &str = "awaited";

pub(super) async fn run(bench: &Bench) -> Result<Section> {
    let stores = [Store::Redis, Store::Postgres, Store::Etcd].map(|store| (store.name(), store));
    Section::new("Replaying a result", DESCRIPTION, METRICS, &[])
        .measure(bench, &stores, async |store, _| {
            let (ping_url, _proxy) = delay(&bench.url())?;
            let round_trip = bench.ping_at(&ping_url, Duration::ZERO, 10).await? / 1e6;
            let (url, _servers) = store.start(bench).await?;
            let (url, _proxy) = delay(&url)?;
            let start = async |workloads: &[Workload]| {
                let named = workloads.iter().map(|workload| NamedWorkload::new(NAME, workload));
                bench
                    .start_workers_at(&url, Contender::Guard, Settings::default(), named.collect())
                    .await
            };
            let [mut seconds]: [Vec<f64>; 1] =
                start(&[Workload::Calls(bench.pick(30, 5))]).await?.run().await?;

            let first = request(&LockManager::connect(&url).await?, AWAITED).replay().await?;
            let waiters = start(&[333, 333, 334].map(Workload::Waiters)).await?;
            waiters.start()?;
            sleep(Duration::from_secs(3)).await; // the work, during which all callers join a queue
            let ended = machine::now().as_secs_f64();
            first.mark_done_with(&"x".repeat(RESULT_BYTES));
            first.release().await?;
            let returned: [Vec<f64>; 3] = waiters.results().await?;
            seconds.push(returned.concat().into_iter().fold(ended, f64::max) - ended);
            Ok(seconds.into_iter().map(|seconds| seconds / round_trip).collect())
        })
        .await
}

/// Puts a slow link before the one server of a URL.
fn delay(url: &str) -> Result<(String, Proxy)> {
    let (url, proxy) = behind_proxy(url)?;
    proxy.both_ways(Mode::Delay(ONE_WAY_DELAY));
    Ok((url, proxy))
}

pub(super) const NAME: &str = "replay";

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Workload {
    /// Returns the median seconds of a first call and of both kinds of duplicate.
    Calls(usize),
    /// Returns the time at which the last of these callers had the result.
    Waiters(usize),
}

impl Workload {
    pub(super) async fn run(self, worker: &Worker, url: &str) -> Result<Vec<f64>> {
        let locks = LockManager::connect(url).await?;
        worker.begin().await?;
        let seconds = match self {
            Self::Calls(count) => time_calls(&locks, count).await?,
            Self::Waiters(count) => {
                let callers: JoinSet<_> =
                    (0..count).map(|_| replay(request(&locks, AWAITED))).collect();
                callers.join_all().await.into_iter().collect::<Result<()>>()?;
                vec![machine::now().as_secs_f64()]
            }
        };
        locks.shutdown_within(Duration::from_secs(20)).await;
        Ok(seconds)
    }
}

async fn time_calls(locks: &LockManager, count: usize) -> Result<Vec<f64>> {
    let mut columns = [const { Vec::new() }; 3];
    for number in 0..count {
        let (key, began) = (format!("charge-{number}"), Instant::now());
        let guard = request(locks, &key).replay().await?;
        guard.mark_done_with(&"x".repeat(RESULT_BYTES));
        guard.release().await?;
        let first = Instant::now();
        replay(request(locks, &key)).await?;
        let replayed = Instant::now();
        ensure!(request(locks, &key).await.is_err_and(|error| error.is_done()), "not a duplicate");
        for (column, time) in
            columns.iter_mut().zip([first - began, replayed - first, replayed.elapsed()])
        {
            column.push(time.as_secs_f64());
        }
    }
    Ok(columns.iter().map(|column| median(column)).collect())
}

fn request(locks: &LockManager, key: &str) -> LockRequest {
    locks.lock(key).once(Duration::from_hours(1)).wait(LIMIT)
}

/// Makes a duplicate call, which has to get the result.
async fn replay(request: LockRequest) -> Result<()> {
    let error = request.replay().await.err().context("a duplicate was not recognized")?;
    ensure!(error.replayed::<String>().is_some_and(|result| result.len() == RESULT_BYTES), error);
    Ok(())
}
