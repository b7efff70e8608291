//! Many calls for free keys at once.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::stores::Store;
use crate::bench::Bench;
use crate::contenders::{Contender, Settings};
use crate::machine;
use crate::rounds::{Metric, Sample, Section, Statistic};
use crate::stats::{self, float};
use crate::worker::{NamedWorkload, Worker};

const METRICS: &[Metric] = &[
    Metric::plain("time until all have returned", "ms"),
    Metric::plain("failed calls", "").with(Statistic::Mean),
    Metric::plain("peak memory", "MB"),
];

pub(super) async fn run(bench: &Bench) -> Result<Section> {
    let calls = bench.pick(10_000, 200);
    let description = format!(
        "One process makes {} calls at once, each for a new key, with default settings and without `wait`.",
        stats::number(float(calls))
    );
    let settings = Settings { wait: Duration::ZERO, ..Settings::default() };
    let mut section = Section::new("A burst of calls", description, METRICS, &[]);
    for store in [Store::Redis, Store::Postgres, Store::SlowPostgres, Store::Etcd, Store::ZooKeeper]
    {
        let (url, _servers) = store.start(bench).await?;
        let subjects: Vec<_> = (bench.chosen(&[Contender::Attribute, Contender::Raw]).into_iter())
            .map(|contender| (format!("{} on {}", contender.name(), store.name()), contender))
            .collect();
        let measured = section.measure(bench, &subjects, async |contender, _| {
            let workload = vec![NamedWorkload::new(NAME, Workload { calls })];
            let workers = bench.start_workers_at(&url, contender, settings, workload).await?;
            let [sample] = workers.run().await?;
            Ok(sample)
        });
        section = measured.await?;
    }
    Ok(section)
}

pub(super) const NAME: &str = "burst";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    calls: usize,
}

impl Workload {
    pub(super) async fn run(self, worker: &Worker) -> Result<Sample> {
        let process = std::process::id();
        worker.lock.run(&format!("warm-up-{process}"), Box::pin(ready(()))).await?;
        let clock = worker.begin().await?;
        let mut calls = JoinSet::new();
        for number in 0..self.calls {
            let (lock, key) = (Arc::clone(&worker.lock), format!("order-{process}-{number}"));
            calls.spawn(async move { lock.run(&key, Box::pin(ready(()))).await });
        }
        let failed = calls.join_all().await.into_iter().filter(Result::is_err).count();
        Ok(vec![clock.seconds() * 1e3, float(failed), machine::peak_megabytes()?])
    }
}
