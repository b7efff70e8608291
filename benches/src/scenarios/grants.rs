//! The cost of a grant with replicas, and its round trips in each topology.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use harness::Server;
use serde::{Deserialize, Serialize};

use super::delayed_servers::{self, DelayedServers};
use crate::bench::Bench;
use crate::contenders::{Contender, OURS, Settings};
use crate::machine::{self, AtomicDuration};
use crate::rounds::{Metric, Sample, Section};
use crate::stats::median;
use crate::worker::{NamedWorkload, Worker};

const METRICS: &[Metric] = &[
    Metric::ratio("median time of an acquire", "µs"),
    Metric::ratio("median time of a release", "µs"),
];

pub(super) async fn replicas(bench: &Bench) -> Result<Section> {
    let master = Server::start().await;
    let _replicas = delayed_servers::replicas_of(&master, master.addr()).await;
    let url = master.url();
    let count = bench.pick(5_000, 500);
    let description = "One task takes and releases free locks on a master with two replicas. \
                       With `replicas(n)`, a grant counts once n replicas \
                       have acknowledged it.";
    let title = "Acknowledged by replicas";
    let subjects = [(OURS, 0), ("redis_lock, replicas(1)", 1), ("redis_lock, replicas(2)", 2)];
    Section::new(title, description, METRICS, &[OURS])
        .measure(bench, &subjects, async |replicas, _| {
            sample(bench, &url, Settings { replicas, ..Settings::default() }, count).await
        })
        .await
}

pub(super) async fn round_trips(bench: &Bench) -> Result<Section> {
    let servers = DelayedServers::start().await?;
    let count = bench.pick(20, 5);
    let description = format!(
        "The same with a latency of {} ms one way between clients and servers, and between masters \
         and replicas. The ratios are to a `PING`, so they count round trips.",
        delayed_servers::ONE_WAY_DELAY.as_millis()
    );
    Section::new("Round trips", description, METRICS, &["`PING`"])
        .measure(bench, &servers.subjects(), async |subject, _| match subject {
            None => {
                let ping = bench.ping_at(servers.server(), Duration::ZERO, count).await?;
                Ok(vec![ping, ping])
            }
            Some((url, settings)) => sample(bench, url, settings, count).await,
        })
        .await
}

async fn sample(bench: &Bench, url: &str, settings: Settings, count: usize) -> Result<Sample> {
    let workloads = vec![NamedWorkload::new(NAME, Workload { count })];
    let workers = bench.start_workers_at(url, Contender::Attribute, settings, workloads).await?;
    let [Outcome { grants, releases }] = workers.run().await?;
    Ok(vec![median(&grants), median(&releases)])
}

pub(super) const NAME: &str = "grants";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    count: usize,
}

/// Latencies in microseconds.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    grants: Vec<f64>,
    releases: Vec<f64>,
}

impl Workload {
    pub(super) async fn run(self, worker: &Worker) -> Result<Outcome> {
        let warm_up = (self.count / 10).max(2);
        for _ in 0..warm_up {
            pair(worker, "order-17").await?;
        }
        worker.begin().await?;
        let mut outcome = Outcome::default();
        for _ in 0..self.count {
            let (grant, release) = pair(worker, "order-17").await?;
            outcome.grants.push(grant.as_secs_f64() * 1e6);
            outcome.releases.push(release.as_secs_f64() * 1e6);
        }
        Ok(outcome)
    }
}

/// Takes and releases a lock, and returns the latencies of the grant and of the release.
async fn pair(worker: &Worker, key: &str) -> Result<(Duration, Duration)> {
    let granted = Arc::new(AtomicDuration::default());
    let body_granted = Arc::clone(&granted);
    let called = machine::now();
    let body = async move { body_granted.store(machine::now()) };
    worker.lock.run(key, Box::pin(body)).await?;
    let granted = granted.load();
    Ok((granted.saturating_sub(called), machine::now().saturating_sub(granted)))
}
