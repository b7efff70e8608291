//! A rush on one key from four processes, with and without `hot`, in each store.
//!
//! No lock can make a key faster than its body, so the body alone shows the rate that a lock can hope for.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::Postgres;
use lock_runtime::LockManager;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls, Statement};

use super::contention::{self, KEY, Outcome};
use super::stores::Store;
use crate::bench::Bench;
use crate::contenders::{Contender, Retry, Settings, is_ours};
use crate::rounds::{Metric, Sample, Section, Statistic};
use crate::stats::{float, quantile};
use crate::worker::{NamedWorkload, Worker};

const PROCESSES: usize = 4;

/// The pause between the plain calls of the fifth process.
const VISITS: Duration = Duration::from_millis(200);

const METRICS: &[Metric] = &[
    Metric::rate("turns a second, empty body"),
    Metric::rate("turns a second, real body"),
    Metric::plain("real body", "% of the body alone"),
    Metric::plain("longest wait", "ms").with(Statistic::Greatest),
    Metric::plain("longest wait of a plain call", "ms").with(Statistic::Greatest),
];

pub(super) async fn run(bench: &Bench) -> Result<Vec<Section>> {
    let database = Postgres::start_with(&["fsync=on"]).await;
    let client = connect(&database.url()).await?;
    client.batch_execute("CREATE TABLE stock AS SELECT 0::bigint AS sold").await?;
    let mut sections = Vec::new();
    for store in [Store::Redis, Store::Postgres, Store::Etcd, Store::ZooKeeper] {
        sections.push(Box::pin(measure_store(bench, store, &database.url())).await?);
    }
    Ok(sections)
}

async fn measure_store(bench: &Bench, store: Store, database: &str) -> Result<Section> {
    let (url, _servers) = store.start(bench).await?;
    // The locks by hand for the other stores cannot wait.
    let other = match store {
        Store::Redis => Some(Contender::Raw),
        Store::Postgres => Some(Contender::Sqlx),
        Store::ZooKeeper => Some(Contender::ZookeeperClient),
        _ => None,
    };
    let contenders: Vec<_> =
        [Contender::Hot, Contender::Attribute].into_iter().chain(other).collect();
    let mut subjects = Vec::new();
    for callers in [16, 256] {
        for contender in bench.chosen(&contenders) {
            let name = contender.name_at(Retry::Short).unwrap_or_else(|| contender.name().into());
            subjects.push((format!("{name}, {callers} callers"), (contender, callers)));
        }
    }
    let description = if store == Store::Redis {
        format!(
            "The callers are spread over {PROCESSES} processes, and take one key again and again. \
             The real body updates one row in a PostgreSQL server of its own. It is compared with \
             one task that runs this body without any lock. The waits are those with the real \
             body, during which a fifth process asks for the key without `hot` every {} ms.",
            VISITS.as_millis()
        )
    } else {
        format!("The same with the lock in {}.", store.name())
    };
    let section =
        Section::new(format!("A flash sale in {}", store.name()), description, METRICS, &[]);
    let time = bench.pick(Duration::from_millis(800), Duration::from_millis(200));
    let measured = section.measure(bench, &subjects, async |(contender, callers), _| {
        Trial { bench, url: &url, contender, callers, time }.measure(database).await
    });
    measured.await
}

/// One contender on one store.
struct Trial<'a> {
    bench: &'a Bench,
    url: &'a str,
    contender: Contender,
    callers: usize,
    time: Duration,
}

impl Trial<'_> {
    async fn measure(&self, database: &str) -> Result<Sample> {
        let (empty, _) = self.rush(None).await?;
        // The speed of a disk drifts, so the body alone is measured on both sides of the rush.
        let body = Update::connect(database).await?;
        let before = body.rate_alone(self.time / 4).await?;
        let (real, plain_wait) = self.rush(Some(database)).await?;
        let alone = f64::midpoint(before, body.rate_alone(self.time / 4).await?);
        let rate = |it: &Outcome| float(it.per_task.iter().sum::<u64>()) / self.time.as_secs_f64();
        Ok(vec![
            rate(&empty),
            rate(&real),
            100.0 * rate(&real) / alone,
            quantile(&real.waits, 1000),
            plain_wait,
        ])
    }

    /// Runs the callers, and also returns the longest wait of a plain call in milliseconds. That is not a number for
    /// other contenders, whose locks such a call would not see.
    async fn rush(&self, database: Option<&str>) -> Result<(Outcome, f64)> {
        let Self { bench, url, contender, callers, time } = *self;
        let callers = contention::Workload { tasks: callers / PROCESSES, time };
        let workload = Workload { callers, database: database.map(str::to_owned) };
        let workloads = vec![NamedWorkload::new(NAME, workload); PROCESSES];
        let settings = Settings { retry: Retry::Short, ..Settings::default() };
        let workers = bench.start_workers_at(url, contender, settings, workloads).await?;
        let visitor = if database.is_some() && is_ours(contender.name()) {
            Some(LockManager::builder().key_prefix("").replicas(0).connect(url).await?)
        } else {
            None
        };
        workers.start()?;
        let (end, mut longest) = (Instant::now() + time, f64::NAN);
        while let Some(locks) = visitor.as_ref().filter(|_| Instant::now() + VISITS < end) {
            sleep(VISITS).await;
            let called = Instant::now();
            let guard = locks.lock(KEY).wait(settings.wait).await?;
            longest = longest.max(called.elapsed().as_secs_f64() * 1e3);
            guard.release().await?;
        }
        let outcomes = workers.all_results().await?;
        Ok((outcomes.into_iter().fold(Outcome::default(), Outcome::merge), longest))
    }
}

pub(super) const NAME: &str = "rush";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Workload {
    callers: contention::Workload,
    /// The URL for the real body; `None` for the empty one.
    database: Option<String>,
}

impl Workload {
    pub(super) async fn run(self, worker: Arc<Worker>) -> Result<Outcome> {
        let Some(database) = self.database else { return self.callers.run(worker).await };
        let update = Arc::new(Update::connect(&database).await?);
        let work = move || {
            let update = Arc::clone(&update);
            async move { update.run().await.expect("the update has failed") }
        };
        self.callers.run_with(worker, work).await
    }
}

/// The real body.
struct Update {
    client: Client,
    statement: Statement,
}

impl Update {
    async fn connect(database: &str) -> Result<Self> {
        let client = connect(database).await?;
        let statement = client.prepare("UPDATE stock SET sold = sold + 1").await?;
        Ok(Self { client, statement })
    }

    async fn run(&self) -> Result<()> {
        self.client.execute(&self.statement, &[]).await?;
        Ok(())
    }

    async fn rate_alone(&self, time: Duration) -> Result<f64> {
        let (began, mut count) = (Instant::now(), 0_u64);
        while began.elapsed() < time {
            self.run().await?;
            count += 1;
        }
        Ok(float(count) / began.elapsed().as_secs_f64())
    }
}

async fn connect(database: &str) -> Result<Client> {
    let (client, connection) = tokio_postgres::connect(database, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
