//! The instructions of a client for one acquire and release, counted by valgrind.

use std::future::ready;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tokio::runtime;
use tokio::task::JoinSet;

use crate::bench::{Bench, this_program};
use crate::contenders::{BY_HAND, Contender, Settings};
use crate::rounds::{Metric, Section};

const METRICS: &[Metric] = &[
    Metric::ratio("instructions per lock, one task", ""),
    Metric::ratio("instructions per lock, 64 tasks", ""),
];

/// The number of tasks for each metric, and the pairs of a short and of a long run. The short run is subtracted,
/// because it has the same start and end.
const RUNS: [(u32, u32, u32); 2] = [(1, 100, 1_100), (64, 640, 3_840)];

pub(super) async fn run(bench: &Bench) -> Result<Section> {
    let description = "The CPU instructions that a client needs to take and release a free lock \
                       on Redis, counted by valgrind. The client uses a single-threaded runtime. \
                       The count covers all threads of its process, but neither the kernel nor \
                       the server. The ratios are to the lock by hand.";
    // Valgrind is slow, so the other libraries are counted only if `--contender` names them.
    let contenders = match bench.options.contender[..] {
        [] => vec![Contender::Attribute, Contender::Finish, Contender::Guard, Contender::Raw],
        _ => bench.chosen(Contender::OF_REDIS),
    };
    let subjects: Vec<_> = contenders.into_iter().map(|it| (it.name(), it)).collect();
    let title = "Instructions of a client";
    let mut section = Section::new(title, description, METRICS, &[BY_HAND]);
    if Command::new("valgrind").arg("--version").output().is_err() {
        let missing =
            |&(name, _): &(&str, _)| (name.to_owned(), "valgrind is not installed".to_owned());
        section.excluded = subjects.iter().map(missing).collect();
        return Ok(section);
    }
    section
        .measure(bench, &subjects, async |contender, _| {
            let per_pair = |(tasks, few, many)| {
                let count = |pairs| instructions(bench, contender, pairs, tasks);
                Ok((count(many)? - count(few)?) / f64::from(many - few))
            };
            RUNS.into_iter().map(per_pair).collect()
        })
        .await
}

/// Takes and releases free locks `pairs` times in all: the run that valgrind counts.
pub(crate) fn count(contender: Contender, pairs: u32, tasks: u32, url: &str) -> Result<()> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let lock = contender.connect(url, Settings::default()).await?;
        let mut running = JoinSet::new();
        for task in 0..tasks {
            let (lock, key) = (Arc::clone(&lock), format!("order-{task}"));
            running.spawn(async move {
                for _ in (task..pairs).step_by(tasks as usize) {
                    lock.run(&key, Box::pin(ready(()))).await?;
                }
                Ok(())
            });
        }
        running.join_all().await.into_iter().collect()
    })
}

fn instructions(bench: &Bench, contender: Contender, pairs: u32, tasks: u32) -> Result<f64> {
    let dir = TempDir::with_prefix("benches-")?;
    let mut valgrind = Command::new("valgrind");
    valgrind.arg("--tool=callgrind");
    valgrind.arg(format!("--callgrind-out-file={}", dir.path().join("out").display()));
    valgrind.arg(this_program()?.get_program()).arg("count");
    valgrind.args(["--contender", &contender.option(), "--pairs", &pairs.to_string()]);
    valgrind.args(["--tasks", &tasks.to_string(), "--url", &bench.url()]);
    let output = valgrind.output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "valgrind failed: {stderr}");
    let collected = stderr.lines().find_map(|line| line.split_once("Collected :"));
    let (_, number) = collected.context("valgrind printed no instruction count")?;
    Ok(number.trim().parse()?)
}
