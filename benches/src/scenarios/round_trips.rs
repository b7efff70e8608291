//! The round trips of each kind of call, on each store and topology. The servers are far away, so little else counts.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::{Deployment, Layout, Mode, Proxy};
use lock_runtime::{LockManager, LockRequest};
use serde::{Deserialize, Serialize};

use crate::bench::Bench;
use crate::contenders::{Contender, Settings};
use crate::rounds::{Metric, Sample, Section};
use crate::stats::median;
use crate::worker::{LIMIT, NamedWorkload, Worker};

const DESCRIPTION: &str = "One task takes and releases new keys, over a link of 30 ms. Each value is \
    the median time of a whole call, divided by that of a `PING` over such a link, so it includes \
    the work of client and server. The calls have a `wait` unless the column says otherwise. With \
    `replay`, the result has 1,000 bytes. Replicas are as far from their master as the client is. \
    A dash marks an option that the store lacks.";

const LINK: Mode = Mode::Delay(Duration::from_millis(30));
const RESULT_BYTES: usize = 1_000;

/// The name of each row, its servers, and how many replicas have to acknowledge a grant.
const ROWS: [(&str, (Layout, u32)); 8] = [
    ("Redis", (Layout::Redis, 0)),
    ("Sentinel", (Layout::Sentinel, 0)),
    ("Sentinel with `replicas(2)`", (Layout::Sentinel, 2)),
    ("Cluster", (Layout::Cluster, 0)),
    ("Redlock", (Layout::Redlock, 0)),
    ("PostgreSQL", (Layout::Postgres, 0)),
    ("etcd", (Layout::Etcd, 0)),
    ("ZooKeeper", (Layout::ZooKeeper, 0)),
];

/// The most keys come last. ZooKeeper's manager deletes their directories a second later, and a small call would wait
/// behind hundreds of those requests.
const COLUMNS: [(&str, Shape); 9] = [
    ("one key", Shape::Plain),
    ("`permits`", Shape::Permit),
    ("`shared`", Shape::Shared),
    ("`once`", Shape::Once),
    ("`replay`", Shape::Replay),
    ("a duplicate with `replay`", Shape::Duplicate),
    ("8 keys without `wait`", Shape::KeysWithoutWait(8)),
    ("16 keys", Shape::Keys(16)),
    ("256 keys", Shape::Keys(256)),
];

pub(super) async fn run(bench: &Bench) -> Result<Section> {
    let link = Proxy::start(bench.addr());
    link.to_client(LINK);
    let round_trip = bench.ping_at(&link.url(), Duration::ZERO, 20).await? / 1e6;
    let metrics = COLUMNS.map(|(name, _)| Metric::plain(name, ""));
    Section::new("Round trips of a call", DESCRIPTION, &metrics, &[])
        .measure(bench, &ROWS, async |(layout, replicas), _| {
            let (url, _servers) = start_far_away(layout).await;
            let shapes = COLUMNS.map(|(_, shape)| shape.is_offered_by(layout).then_some(shape));
            let workload = Workload { shapes: shapes.into(), replicas, calls: bench.pick(7, 1) };
            let workloads = vec![NamedWorkload::new(NAME, workload)];
            let workers =
                bench.start_workers_at(&url, Contender::Guard, Settings::default(), workloads);
            let [seconds]: [Vec<Option<f64>>; 1] = workers.await?.run().await?;
            // A table shows NaN as a dash.
            Ok(seconds.iter().map(|it| it.unwrap_or(f64::NAN) / round_trip).collect::<Sample>())
        })
        .await
}

/// Starts servers behind the link, and returns them with their URL.
async fn start_far_away(layout: Layout) -> (String, Deployment) {
    let builder = Deployment::quick(layout).proxied();
    let builder = match layout {
        Layout::Redis | Layout::Sentinel | Layout::Cluster => builder,
        // Redlock needs this to vote at once, and the others wait for their disks in production.
        _ => builder.durable(),
    };
    let servers = builder.start().await;
    for proxy in servers.proxies() {
        proxy.to_client(LINK);
    }
    let url = match layout {
        Layout::Etcd | Layout::ZooKeeper => {
            servers.url_at([servers.proxies()[servers.leader().await].addr()])
        }
        _ => servers.url(),
    };
    (url, servers)
}

pub(super) const NAME: &str = "round_trips";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    /// One for each column, unless the store lacks it.
    shapes: Vec<Option<Shape>>,
    replicas: u32,
    calls: usize,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Shape {
    Plain,
    Permit,
    Shared,
    Once,
    Replay,
    Duplicate,
    KeysWithoutWait(usize),
    Keys(usize),
}

impl Workload {
    /// Returns the median seconds of each shape.
    pub(super) async fn run(self, worker: &Worker, url: &str) -> Result<Vec<Option<f64>>> {
        let locks = LockManager::builder()
            .key_prefix("")
            .allow_no_persistence(true)
            .replicas(self.replicas)
            .connect(url)
            .await?;
        Shape::Keys(16).call(&locks, "warm-up").await?;
        worker.begin().await?;
        let mut medians = Vec::new();
        for shape in self.shapes {
            medians.push(match shape {
                Some(shape) => Some(shape.median_seconds(&locks, self.calls).await?),
                None => None,
            });
        }
        locks.shutdown_within(Duration::from_secs(20)).await;
        Ok(medians)
    }
}

impl Shape {
    fn is_offered_by(self, layout: Layout) -> bool {
        match self {
            Self::Permit | Self::Shared => layout != Layout::Redlock,
            Self::Once | Self::Replay | Self::Duplicate => {
                !matches!(layout, Layout::Redlock | Layout::ZooKeeper)
            }
            Self::Plain | Self::KeysWithoutWait(_) | Self::Keys(_) => true,
        }
    }

    async fn median_seconds(self, locks: &LockManager, calls: usize) -> Result<f64> {
        let mut seconds = Vec::new();
        for number in 0..calls {
            let key = format!("{self:?}-{number}");
            if let Self::Duplicate = self {
                Self::Replay.call(locks, &key).await?;
            }
            let began = Instant::now();
            self.call(locks, &key).await?;
            seconds.push(began.elapsed().as_secs_f64());
        }
        Ok(median(&seconds))
    }

    async fn call(self, locks: &LockManager, key: &str) -> Result<()> {
        let outcome = self.request(locks, key).await;
        if let Self::Duplicate = self {
            let error = outcome.err().context("a duplicate was not recognized")?;
            ensure!(error.replayed::<String>().is_some_and(|it| it.len() == RESULT_BYTES), error);
            return Ok(());
        }
        let guard = outcome?;
        match self {
            Self::Once => guard.mark_done(),
            Self::Replay => guard.mark_done_with(&"x".repeat(RESULT_BYTES)),
            _ => {}
        }
        Ok(guard.release().await?)
    }

    fn request(self, locks: &LockManager, key: &str) -> LockRequest {
        let one = || locks.lock(key).wait(LIMIT);
        let several = |count| locks.lock_all((0..count).map(|part| format!("{key}-{part}")));
        match self {
            Self::Plain => one(),
            Self::Permit => one().permits(8),
            Self::Shared => one().shared(),
            Self::Once => one().once(Duration::from_hours(1)),
            Self::Replay | Self::Duplicate => one().once(Duration::from_hours(1)).replay(),
            Self::KeysWithoutWait(count) => several(count),
            Self::Keys(count) => several(count).wait(LIMIT),
        }
    }
}
