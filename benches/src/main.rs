//! Compares this project with other distributed locks, on servers of its own.
//!
//! `cargo run --release --manifest-path benches/Cargo.toml` runs everything and writes
//! `docs/performance.md`; `--help` explains how to run less.
//!
//! The program runs in two roles. The measuring process starts the servers, and then starts itself
//! again as worker processes, which take the locks and report their timings as JSON.
//!
//! Imports run one way. A module uses only those below it in this list, or to its right:
//!
//! 1. `report`, `plot`, `tables`: the results as Markdown, CSV and SVG.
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
mod rounds;
mod scenarios;
mod setup;
mod stats;
mod tables;
mod versions;
mod worker;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use tokio::runtime;

use bench::Bench;
use contenders::Contender;
use options::Options;
use rounds::Section;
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
    part: Option<Part>,
}

/// The parts of this program that run as separate processes.
#[derive(Debug, Subcommand)]
enum Part {
    /// Take and release a free lock, for a run under callgrind
    Count {
        /// Lock to use
        #[arg(long)]
        contender: Contender,
        /// Number of pairs of acquire and release
        #[arg(long)]
        pairs: u32,
        /// URL of the server
        #[arg(long)]
        url: String,
    },
    /// Run a job that is described in JSON
    #[command(hide = true)]
    Worker { job: String },
    /// Keep a core awake
    #[command(hide = true)]
    Spin { core: usize },
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    match &args.part {
        None => measure(args.scenario, args.options),
        Some(Part::Count { contender, pairs, url }) => {
            scenarios::count(*contender, *pairs, url).map(|()| ExitCode::SUCCESS)
        }
        Some(Part::Worker { job }) => {
            worker::run(job, scenarios::run_workload).map(|()| ExitCode::SUCCESS)
        }
        Some(Part::Spin { core }) => Ok(machine::spin(*core).map(|()| ExitCode::SUCCESS)?),
    }
}

/// Measures the scenarios; the exit code is a failure if two bodies ran at the same time.
fn measure(chosen: Vec<Scenario>, mut options: Options) -> Result<ExitCode> {
    options.has_all_scenarios = chosen.is_empty();
    let scenarios = if chosen.is_empty() { Scenario::all() } else { chosen };
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut bench = Bench::start(options).await?;
        let mut sections = Vec::new();
        for scenario in scenarios {
            sections.extend(scenario.run(&mut bench).await?);
            // After each scenario, so that stopping a long run loses no results.
            report::save(&bench, &sections)?;
        }
        if bench.options.is_complete() && bench.options.out.is_none() {
            report::publish(&bench, &sections)?;
        }
        print!("{}", report::markdown(&bench, &sections)?);
        Ok(ExitCode::from(u8::from(sections.iter().any(Section::has_overlaps))))
    })
}
