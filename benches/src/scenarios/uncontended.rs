//! The workload of the topologies: one task that takes free locks in sequence.

use std::future::ready;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::bench::{Bench, Workers};
use crate::rounds::{Metric, Sample};
use crate::stats::{float, quantile};
use crate::worker::{NamedWorkload, Worker};

pub(super) const METRICS: &[Metric] = &[
    Metric::ratio("median time of a call", "µs"),
    Metric::detail("99th percentile", "µs"),
    Metric::detail("median time of a call", "round trips"),
    Metric::detail("client CPU per lock", "µs"),
];

pub(super) fn workload(bench: &Bench) -> Vec<NamedWorkload> {
    let time = bench.pick(Duration::from_millis(500), Duration::from_millis(100));
    vec![NamedWorkload::new(NAME, Workload { time })]
}

/// Runs the worker and returns the values of the [`METRICS`].
pub(super) async fn sample(workers: Workers, ping: f64) -> Result<Sample> {
    let [Outcome { micros, cpu }] = workers.run().await?;
    let (p50, p99) = (quantile(&micros, 500), quantile(&micros, 990));
    let cpu = cpu / float(micros.len()) * 1e6;
    Ok(vec![p50, p99, p50 / ping, cpu])
}

pub(super) const NAME: &str = "uncontended";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    time: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    micros: Vec<f64>,
    cpu: f64,
}

impl Workload {
    pub(super) async fn run(self, worker: &Worker) -> Result<Outcome> {
        let keys: Vec<String> = (0..1000).map(|id| format!("order-{id}")).collect();
        for key in &keys {
            worker.lock.run(key, Box::pin(ready(()))).await?;
        }
        let mut micros = Vec::new();
        let clock = worker.begin().await?;
        for key in keys.iter().cycle() {
            let called = Instant::now();
            worker.lock.run(key, Box::pin(ready(()))).await?;
            micros.push(called.elapsed().as_secs_f64() * 1e6);
            if clock.started.elapsed() >= self.time {
                break;
            }
        }
        Ok(Outcome { cpu: clock.cpu(), micros })
    }
}
