//! Many tasks take the same key in Redis. `hot_key/durable.rs` measures the same in the other stores.

mod durable;

use std::time::Duration;

use anyhow::Result;

use super::contention::{ARRIVAL, NAME, Outcome, TASKS, Workload};
use super::link;
use crate::bench::{Bench, Workers};
use crate::contenders::{Contender, Settings, is_ours};
use crate::rounds::{Metric, Section, Statistic};
use crate::stats::{float, quantile, smallest_share};
use crate::worker::NamedWorkload;

const METRICS: &[Metric] = &[
    Metric::plain("longest wait", "ms").with(Statistic::Greatest),
    Metric::plain("median wait", "ms"),
    Metric::rate("turns a second"),
    Metric::plain("turns of the unluckiest task", "% of the average"),
    Metric::plain("commands per turn", ""),
    Metric::plain("server CPU per turn", "µs"),
    Metric::detail("commands per turn, with those of scripts", ""),
];

pub(super) async fn run(bench: &Bench) -> Result<Vec<Section>> {
    let time = bench.pick(Duration::from_secs(1), Duration::from_millis(200));
    let local = format!(
        "{TASKS} tasks take one key on a local Redis again and again, with a body that only \
         yields. A wait lasts from the call to the start of the body. A round lasts {} s. A \
         wait of about that length means that a task did not get the lock until the others \
         had stopped.",
        (ARRIVAL + time).as_secs_f32()
    );
    let distant = format!(
        "{TASKS} tasks take one key again and again, over a link that adds {} ms to each round trip.",
        link::ROUND_TRIP.as_millis()
    );
    let mut sections = Vec::new();
    for (title, description, url) in
        [("A hot key", local, bench.url()), ("A hot key over a link", distant, link::start(bench)?)]
    {
        let section = Section::new(title, description, METRICS, &[]);
        sections.push(measure(bench, section, &url, time).await?);
    }
    sections.extend(durable::run(bench).await?);
    Ok(sections)
}

async fn measure(
    bench: &Bench,
    mut section: Section,
    url: &str,
    time: Duration,
) -> Result<Section> {
    let (mut subjects, excluded) = bench.waiters();
    for hot in bench.chosen(&[Contender::Hot]) {
        let after_ours = subjects.partition_point(|(name, _)| is_ours(name));
        subjects.insert(after_ours, (hot.name().to_owned(), (hot, Settings::default())));
    }
    section.excluded = excluded;
    // Counts hardly vary, so one pass serves all rounds of a subject.
    let mut counted = vec![None; subjects.len()];
    let numbered: Vec<_> = subjects.iter().map(|(name, _)| name).zip(0..).collect();
    section
        .measure(bench, &numbered, async |index: usize, _| {
            let (_, (contender, settings)) = subjects[index];
            let start = async |time| {
                let workload = NamedWorkload::new(NAME, Workload { tasks: TASKS, time });
                let () = bench.query(&redis::cmd("FLUSHALL")).await?;
                bench.start_workers_at(url, contender, settings, vec![workload]).await
            };
            let (total, server_cpu) = contend(bench, start(time).await?).await?;
            let (sent, executed) = match counted[index] {
                Some(counts) => counts,
                None => *counted[index].insert(commands(bench, start(time / 2).await?).await?),
            };
            Ok(vec![
                quantile(&total.waits, 1000),
                quantile(&total.waits, 500),
                float(total.per_task.iter().sum::<u64>()) / time.as_secs_f64(),
                smallest_share(total.per_task),
                sent,
                server_cpu * 1e6 / float(total.acquisitions),
                executed,
            ])
        })
        .await
}

/// Runs the measured pass, and also returns the server's processor time in seconds.
async fn contend(bench: &Bench, workers: Workers) -> Result<(Outcome, f64)> {
    let before = bench.info().await?.cpu()?;
    workers.start()?;
    let total = workers.all_results().await?.into_iter().fold(Outcome::default(), Outcome::merge);
    Ok((total, bench.info().await?.cpu()? - before))
}

/// Runs the counting pass and returns the commands per acquisition: those of clients, and all.
async fn commands(bench: &Bench, workers: Workers) -> Result<(f64, f64)> {
    let log = bench.record_commands();
    workers.start()?;
    let results: Vec<Outcome> = workers.all_results().await?;
    log.settle().await;
    let commands = log.count(|entry| !entry.from_script());
    let acquisitions = float(results.iter().map(|result| result.acquisitions).sum::<u64>());
    Ok((float(commands) / acquisitions, float(log.count(|_| true)) / acquisitions))
}
