//! Compares this project with other distributed locks, on servers of its own.
//!
//! `cargo run --release --manifest-path benches/Cargo.toml` runs everything and writes
//! `docs/performance.md`; `--help` explains how to run less.

mod bench;
mod contenders;
mod info;
mod machine;
mod options;
mod overlap;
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
        None => measure(args.options),
        Some(Part::Count { contender, pairs, url }) => {
            scenarios::count(*contender, *pairs, url).map(|()| ExitCode::SUCCESS)
        }
        Some(Part::Worker { job }) => worker::run(job).map(|()| ExitCode::SUCCESS),
        Some(Part::Spin { core }) => Ok(machine::spin(*core).map(|()| ExitCode::SUCCESS)?),
    }
}

/// Measures the scenarios; the exit code is a failure if two bodies ran at the same time.
fn measure(options: Options) -> Result<ExitCode> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let scenarios = match &options.scenario[..] {
            [] => Scenario::all(),
            chosen => chosen.to_vec(),
        };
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
