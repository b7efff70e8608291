//! Compares this project with other distributed locks, on servers of its own.
//!
//! `cargo run --release --manifest-path benches/Cargo.toml` runs everything and writes
//! `docs/reference/performance.md` and `benches/results`; `--help` explains how to run less.
//!
//! The program runs in two roles. The measuring process starts the servers, and then starts itself
//! again as worker processes, which take the locks and report their timings as JSON.
//!
//! Imports run one way. A module uses only those below it in this list, or to its right:
//!
//! 1. `report`, `plot`, `summary`, `tables`, `results`: the results as Markdown, SVG and CSV.
//! 2. `scenarios`: what is measured, one file for each kind of scenario.
//! 3. `rounds`: lets the contenders take turns, and collects their samples.
//! 4. `bench`, `options`, `versions`: the measuring process, with its server and its workers.
//! 5. `ping`, `worker`: a worker process, and the round trip with which the results are compared.
//! 6. `contenders`: the locks, behind one trait.
//! 7. `setup`, `machine`, `overlap`, `info`, `stats`: cores, clocks, counters and statistics.

mod bench;
mod contenders;
mod info;
mod machine;
mod options;
mod overlap;
mod ping;
mod plot;
mod report;
mod results;
mod rounds;
mod scenarios;
mod setup;
mod stats;
mod summary;
mod tables;
mod versions;
mod worker;

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use tokio::runtime;

use bench::Bench;
use contenders::Contender;
use options::Options;
use results::Results;
use scenarios::Scenario;

/// Compares this project with other distributed locks
#[derive(Debug, Parser)]
struct Args {
    /// Scenarios to measure; all by default
    #[arg(long, value_delimiter = ',')]
    scenario: Vec<Scenario>,
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    command: Option<Command>,
}

/// What this program can do besides measuring.
#[derive(Debug, Subcommand)]
enum Command {
    /// Write docs/reference/performance.md and benches/results from saved results, without measuring
    Publish {
        /// Folder of a run [default: benches/results]
        folder: Option<PathBuf>,
    },
    /// Take and release a free lock, for a run under callgrind
    Count {
        /// Lock to use
        #[arg(long)]
        contender: Contender,
        /// Number of pairs of acquire and release
        #[arg(long)]
        pairs: u32,
        /// Number of tasks that share the pairs, each on a key of its own
        #[arg(long, default_value = "1")]
        tasks: NonZeroU32,
        /// URL of the server
        #[arg(long)]
        url: String,
    },
    /// Run a job that is described in JSON
    #[command(hide = true)]
    Worker { job: String },
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    match &args.command {
        None => return measure(&args.scenario, args.options),
        Some(Command::Publish { folder }) => {
            report::publish(&Results::load(folder.as_ref().unwrap_or(&report::published_dir()))?)?;
        }
        Some(Command::Count { contender, pairs, tasks, url }) => {
            scenarios::count(*contender, *pairs, tasks.get(), url)?;
        }
        Some(Command::Worker { job }) => worker::run(job, scenarios::run_workload)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Measures the scenarios. The exit code is a failure if one of them failed, or if two bodies ran at the same time.
fn measure(chosen: &[Scenario], mut options: Options) -> Result<ExitCode> {
    options.has_all_scenarios = chosen.is_empty();
    // In the order of the page, whichever order they were named in.
    let mut scenarios = Scenario::all();
    scenarios.retain(|scenario| chosen.is_empty() || chosen.contains(scenario));
    let publishes = options.is_complete() && options.out.is_none();
    let dir = options.out.clone().unwrap_or_else(report::default_dir);
    let mut results = Results::new(options.quick);
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut bench = Bench::start(options).await?;
        for scenario in scenarios {
            results.parts.extend(scenario.run(&mut bench).await);
            results.servers.clone_from(&bench.servers.borrow());
            // After each scenario, so that stopping a long run loses no results.
            results.save(&dir)?;
        }
        anyhow::Ok(())
    })?;
    if publishes {
        report::publish(&results)?;
    }
    print!("{}", report::write(&results, &dir)?);
    let has_failed = results.parts.iter().any(|part| part.error.is_some());
    let has_overlaps = results.sections().any(|section| !section.overlaps.is_empty());
    Ok(ExitCode::from(u8::from(has_failed || has_overlaps)))
}
