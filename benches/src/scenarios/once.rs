//! Compares `once` with idempotency by hand, for first calls and for duplicates. All contenders take turns in one process.

mod handlers;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use self::handlers::Handler;
use super::stores::Store;
use crate::bench::Bench;
use crate::contenders::{BY_HAND, Contender, Settings};
use crate::rounds::{Metric, Sample, Section};
use crate::stats::float;
use crate::worker::{Clock, NamedWorkload, Worker};

const METRICS: &[Metric] = &[
    Metric::rate("first calls a second"),
    Metric::rate("duplicates a second"),
    Metric::detail("client CPU per first call", "µs"),
    Metric::detail("client CPU per duplicate", "µs"),
];

const ON_REDIS: &str = "Each task handles events with random ids, and then gets the same events again. The work \
    only returns a receipt, and the server has an append-only file. By hand, one script returns the record or takes \
    the lock, and a second writes the record and releases the lock.";
const ON_POSTGRES: &str = "As on Redis, but the work is a transaction that inserts one row, and each task has a \
    connection. With `once`, the transaction begins with `postgres::mark_done`. By hand, it begins with \
    `INSERT … ON CONFLICT DO NOTHING`, and there is no lock.";

pub(super) async fn run(bench: &Bench) -> Result<Vec<Section>> {
    let mut sections = Vec::new();
    for (store, description, millis) in
        [(Store::AppendingRedis, ON_REDIS, 100), (Store::Postgres, ON_POSTGRES, 300)]
    {
        let (url, _servers) = store.start(bench).await?;
        for (tasks, name) in [(1, "one task"), (64, "64 tasks")] {
            let title = format!("`once` on {}, {name}", store.name());
            let mut section = Section::new(title, description, METRICS, &[BY_HAND]);
            let (rounds, time) = (bench.pick(4, 1), Duration::from_millis(millis));
            for process in 0..bench.rounds() {
                let workload = vec![NamedWorkload::new(NAME, Workload { tasks, rounds, time })];
                let workers =
                    bench.start_workers_at(&url, Contender::Raw, Settings::default(), workload);
                let [samples]: [Vec<(String, usize, Sample)>; 1] = workers.await?.run().await?;
                for (name, round, sample) in samples {
                    section.record(&name, process * rounds + round, Ok(sample));
                }
            }
            sections.push(section);
        }
    }
    Ok(sections)
}

pub(super) const NAME: &str = "once";

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Workload {
    tasks: usize,
    rounds: usize,
    /// The length of each half of a turn. Calls that are under way still finish.
    time: Duration,
}

/// The ids of the events that each task has handled.
type Events = Vec<Vec<String>>;

impl Workload {
    /// Returns each sample with the name of its row and its round.
    pub(super) async fn run(
        self,
        worker: &Worker,
        url: &str,
    ) -> Result<Vec<(String, usize, Sample)>> {
        let handlers = handlers::connect(url, self.tasks).await?;
        worker.begin().await?;
        let mut samples = Vec::new();
        // The first turns of a process are slow, so round 0 does not count.
        for round in 0..=self.rounds {
            for (name, handler) in &handlers {
                let (events, [first_rate, first_cpu]) =
                    self.deliver(handler, vec![Vec::new(); self.tasks]).await?;
                let (_, [duplicate_rate, duplicate_cpu]) = self.deliver(handler, events).await?;
                if round > 0 {
                    samples.push((
                        (*name).to_owned(),
                        round,
                        vec![first_rate, duplicate_rate, first_cpu, duplicate_cpu],
                    ));
                }
            }
        }
        Ok(samples)
    }

    /// Lets each task handle its `earlier` events again and again, or new ones if it has none. Returns the events, the calls
    /// a second, and the processor time of each call.
    async fn deliver(
        self,
        handler: &Arc<dyn Handler>,
        earlier: Events,
    ) -> Result<(Events, [f64; 2])> {
        let (mut tasks, clock) = (JoinSet::new(), Clock::start());
        for (task, earlier) in earlier.into_iter().enumerate() {
            let handler = Arc::clone(handler);
            tasks.spawn(async move {
                let (mut repeated, mut ids) = (earlier.iter().cycle().cloned(), Vec::new());
                // At least one call, or the second half would give this task new events instead of duplicates.
                while ids.is_empty() || Instant::now() < clock.started + self.time {
                    let id = repeated.next().map_or_else(new_id, Ok)?;
                    let has_worked = handler.handle(task, &id).await?;
                    ensure!(
                        has_worked == earlier.is_empty(),
                        "an event was skipped, or handled twice"
                    );
                    ids.push(id);
                }
                Ok(ids)
            });
        }
        let events = tasks.join_all().await.into_iter().collect::<Result<Events>>()?;
        let calls = float(events.iter().map(Vec::len).sum::<usize>());
        Ok((events, [calls / clock.seconds(), clock.cpu() / calls * 1e6]))
    }
}

/// Returns an id such as payment providers give to their events.
fn new_id() -> Result<String> {
    Ok(format!("evt_{:016x}{:08x}", getrandom::u64()?, getrandom::u32()?))
}
