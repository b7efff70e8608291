//! The cost of a shared hold among many others of the same key.

use anyhow::Result;
use lock_runtime::LockManager;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::link;
use crate::bench::Bench;
use crate::contenders::{Contender, Settings};
use crate::rounds::{Metric, Section};
use crate::stats::float;
use crate::worker::{LIMIT, NamedWorkload, Worker};

const METRICS: &[Metric] = &[
    Metric::ratio("time per reader", "µs"),
    Metric::plain("client CPU per reader", "µs"),
    Metric::plain("server CPU per reader", "µs"),
];

const DESCRIPTION: &str = "All readers request one key with `shared` at once, over a link of 1 ms. \
                           When all of them hold it, they release it.";

const FEW: &str = "1,000 readers";

pub(super) async fn run(bench: &Bench) -> Result<Section> {
    let url = link::start(bench)?;
    Section::new("Readers of one key", DESCRIPTION, METRICS, &[FEW])
        .measure(bench, &[(FEW, 1_000), ("10,000 readers", 10_000)], async |readers, _| {
            let workloads = vec![NamedWorkload::new(NAME, Workload { readers })];
            let workers = bench
                .start_workers_at(&url, Contender::Raw, Settings::default(), workloads)
                .await?;
            let before = bench.info().await?.cpu()?;
            let [(time, client)]: [(f64, f64); 1] = workers.run().await?;
            let server = bench.info().await?.cpu()? - before;
            Ok([time, client, server].map(|seconds| seconds * 1e6 / float(readers)).into())
        })
        .await
}

pub(super) const NAME: &str = "readers";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    readers: usize,
}

impl Workload {
    /// Returns the time and the processor time of all readers, in seconds.
    pub(super) async fn run(self, worker: &Worker, url: &str) -> Result<(f64, f64)> {
        let locks = LockManager::builder().key_prefix("").replicas(0).connect(url).await?;
        let read = || locks.lock("catalogue").shared().wait(LIMIT).into_future();
        read().await?.release().await?;
        let clock = worker.begin().await?;
        let acquires: JoinSet<_> = (0..self.readers).map(|_| read()).collect();
        let mut releases = JoinSet::new();
        for guard in acquires.join_all().await {
            releases.spawn(guard?.release());
        }
        releases.join_all().await.into_iter().collect::<Result<(), _>>()?;
        Ok((clock.seconds(), clock.cpu()))
    }
}
