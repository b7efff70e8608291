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
use crate::rounds::{Metric, Sample, Section};
use crate::stats::float;
use crate::worker::{NamedWorkload, Worker};

const METRICS: &[Metric] = &[
    Metric::ratio("until all have returned", "ms"),
    Metric::mean("failed calls", ""),
    Metric::plain("peak memory", "MB"),
];

const DESCRIPTION: &str = "One process makes all calls at once, each for a new key, with default \
                           settings and without `wait`.";

pub(super) async fn run(bench: &Bench) -> Result<Vec<Section>> {
    let chosen = bench.chosen(&[Contender::Raw, Contender::Attribute]);
    let subjects: Vec<_> =
        chosen.into_iter().map(|contender| (contender.name(), contender)).collect();
    let settings = Settings { wait: Duration::ZERO, ..Settings::default() };
    let mut sections = Vec::new();
    for store in [Store::Redis, Store::Postgres, Store::SlowPostgres, Store::Etcd, Store::ZooKeeper]
    {
        let (url, _servers) = store.start(bench).await?;
        for &calls in bench.pick(&[1_000, 10_000][..], &[200]) {
            let title = format!("{}: a burst of {calls} calls", store.name());
            let section = Section::new(title, DESCRIPTION, METRICS, &["raw"]);
            let measured = section.measure(bench, &subjects, async |contender, _| {
                let workload = vec![NamedWorkload::new(NAME, Workload { calls })];
                let workers = bench.start_workers_at(&url, contender, settings, workload).await?;
                let [sample] = workers.run().await?;
                Ok(sample)
            });
            sections.push(measured.await?);
        }
    }
    Ok(sections)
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
