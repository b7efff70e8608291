//! Many tasks take the same key in the stores that write to a disk.
//!
//! Each grant waits for the disk, so one task that has the key to itself shows the rate that a queue can hope for.

use std::time::Duration;

use anyhow::Result;
use tokio_postgres::NoTls;

use crate::bench::Bench;
use crate::contenders::{Contender, Settings};
use crate::rounds::{Metric, Sample, Section, Statistic};
use crate::scenarios::contention::{NAME, Outcome, TASKS, Workload};
use crate::scenarios::stores::Store;
use crate::stats::{float, quantile, smallest_share};
use crate::worker::NamedWorkload;

/// The last one is for PostgreSQL only.
const METRICS: &[Metric] = &[
    Metric::rate("turns a second"),
    Metric::rate("turns a second of one task alone"),
    Metric::plain("16 tasks", "% of one task alone"),
    Metric::plain("turns of the unluckiest task", "% of the average"),
    Metric::plain("longest wait", "ms").with(Statistic::Greatest),
    Metric::plain("writing transactions per turn", ""),
];

pub(super) async fn run(bench: &Bench) -> Result<Vec<Section>> {
    let mut sections = Vec::new();
    for store in [Store::Postgres, Store::Etcd, Store::ZooKeeper] {
        sections.extend(Box::pin(measure_store(bench, store)).await?);
    }
    Ok(sections)
}

async fn measure_store(bench: &Bench, store: Store) -> Result<Vec<Section>> {
    let time = bench.pick(Duration::from_millis(800), Duration::from_millis(200));
    let (url, _servers) = store.start(bench).await?;
    // The locks by hand cannot wait, and the plain call waits in the same way as the attribute.
    let subjects: Vec<_> = (bench.chosen(store.contenders()).into_iter())
        .filter(|contender| !matches!(contender, Contender::Raw | Contender::Guard))
        .map(|contender| (contender.name(), contender))
        .collect();
    let (metrics, process_counts) = match store {
        Store::Postgres => (METRICS, &[1, 4][..]),
        _ => (&METRICS[..METRICS.len() - 1], &[1][..]),
    };
    let mut sections = Vec::new();
    for &processes in process_counts {
        let name = store.name();
        let (title, description) = if processes == 1 {
            let description = format!(
                "{TASKS} tasks take one key in {name} again and again, with a body that only \
                 yields. For comparison, one task alone takes and releases the key, which is then \
                 always free. The longest wait includes the time to open the connections that a \
                 lock needs when it first waits."
            );
            (format!("A hot key in {name}"), description)
        } else {
            let description = format!("The {TASKS} tasks are spread over {processes} processes.");
            (format!("A hot key in {name} with {processes} processes"), description)
        };
        let section = Section::new(title, description, metrics, &[]);
        let measured = section.measure(bench, &subjects, async |contender, _| {
            Trial { bench, store, url: &url, contender }.measure(processes, time).await
        });
        sections.push(measured.await?);
    }
    Ok(sections)
}

/// One contender on one store.
struct Trial<'a> {
    bench: &'a Bench,
    store: Store,
    url: &'a str,
    contender: Contender,
}

impl Trial<'_> {
    async fn measure(&self, processes: usize, time: Duration) -> Result<Sample> {
        // The speed of a disk drifts, so the free key is measured on both sides of the hot one.
        let (before, _) = self.contend(1, 1, time / 2).await?;
        let (hot, transactions) = self.contend(processes, TASKS / processes, time).await?;
        let (after, _) = self.contend(1, 1, time / 2).await?;
        let rate =
            |outcome: &Outcome| float(outcome.per_task.iter().sum::<u64>()) / time.as_secs_f64();
        let free_rate = rate(&before.merge(after));
        let mut sample = vec![
            rate(&hot),
            free_rate,
            100.0 * rate(&hot) / free_rate,
            smallest_share(hot.per_task),
            quantile(&hot.waits, 1000),
        ];
        sample.extend(transactions.map(|count| float(count) / float(hot.acquisitions)));
        Ok(sample)
    }

    /// Runs the tasks, and also returns the number of PostgreSQL's transactions that have written meanwhile.
    async fn contend(
        &self,
        processes: usize,
        tasks: usize,
        time: Duration,
    ) -> Result<(Outcome, Option<u64>)> {
        let Self { bench, url, contender, .. } = *self;
        let workloads = vec![NamedWorkload::new(NAME, Workload { tasks, time }); processes];
        let workers =
            bench.start_workers_at(url, contender, Settings::default(), workloads).await?;
        let first = self.next_transaction_id().await?;
        workers.start()?;
        let outcomes = workers.all_results().await?;
        let last = self.next_transaction_id().await?;
        let total = outcomes.into_iter().fold(Outcome::default(), Outcome::merge);
        Ok((total, first.zip(last).map(|(first, last)| last - first)))
    }

    /// A transaction or subtransaction gets an id when it first writes or locks a row. The server's statistics would
    /// count all transactions, but lag behind by up to a second.
    async fn next_transaction_id(&self) -> Result<Option<u64>> {
        if self.store != Store::Postgres {
            return Ok(None);
        }
        let (client, connection) = tokio_postgres::connect(self.url, NoTls).await?;
        tokio::spawn(connection);
        let row =
            client.query_one("SELECT txid_snapshot_xmax(txid_current_snapshot())", &[]).await?;
        Ok(Some(row.try_get::<_, i64>(0)?.try_into()?))
    }
}
