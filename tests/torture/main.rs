//! Eight processes compete for six locks while faults hit them and their servers, and a checker
//! goes through the recorded history.
//!
//! `cargo run --release -p torture -- --seconds 60 --seed 7` prints a summary, and fails if a lock
//! broke a promise. With `--amnesia`, the server also forgets its locks now and then: two clients
//! may then hold the same lock for a while, and only the fences keep their writes apart. With
//! `--topology`, several servers keep the locks, and the faults hit those servers.
//!
//! With `--drill`, an operator's procedure takes the place of the faults, and the checker also demands that calls go on
//! being served. Start at `drill.rs` for that mode.

mod burst;
mod checker;
mod client;
mod database;
mod deliveries;
mod drill;
mod faults;
mod history;
mod hold;
mod inject;
mod observer;
mod operation;
mod plan;
mod plans;
mod replica;
mod resource;
mod testbed;
mod topology;
mod workload;

use std::env;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use tempfile::TempDir;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;

use checker::Rules;
use faults::Schedule;
use history::name;
use testbed::Testbed;
use topology::Topology;

const CLIENTS: usize = 8;
/// Number of locks that are only taken singly, by one holder.
const PLAIN_KEYS: usize = 4;
/// The locks that are also taken together, and by several holders. The first one has no body while its holder waits for
/// the second.
const PAIR: [history::Key; 2] = [PLAIN_KEYS, PLAIN_KEYS + 1];
const KEYS: usize = PLAIN_KEYS + PAIR.len();
/// The ttl of all locks: one second, or as many as `TORTURE_TTL` says, which the clients inherit. A lease gets routine
/// renewals only from two seconds on.
static TTL: LazyLock<Duration> = LazyLock::new(|| {
    let seconds = env::var("TORTURE_TTL").map_or(Ok(1), |seconds| seconds.parse());
    Duration::from_secs(seconds.expect("TORTURE_TTL is a number of seconds"))
});
/// How much longer a key lives while clients wait for the lock; its value ends in `!` then. In this time, they
/// can take the lock.
const GRACE: Duration = Duration::from_secs(1);

/// Number of faults between two recovery phases.
const FAULTS_PER_PHASE: usize = 25;
/// The exit code if no violation concerns safety. A busy machine can cause the others.
const ONLY_LIVENESS: u8 = 3;
/// Number of violations that are printed.
const MAX_PRINTED: usize = 20;

/// Lets clients compete for locks while faults hit them, and checks the recorded history
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Args {
    /// How long faults are injected
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Seed of all random choices; random by default
    #[arg(long, default_value_t = fastrand::u64(..10_000))]
    seed: u64,
    /// Which servers keep the locks
    #[arg(long, value_enum, default_value_t = Topology::Server)]
    topology: Topology,
    /// Let the server forget its locks now and then
    #[arg(long, conflicts_with = "topology")]
    amnesia: bool,
    /// Run an operator's procedure or slow the servers down, under a steady load, instead of random faults
    #[arg(
        long,
        value_name = "NAME",
        value_parser = drill::parser(),
        conflicts_with_all = ["seconds", "topology", "amnesia"]
    )]
    drill: Option<drill::Selection>,
    #[command(flatten)]
    slow: drill::slow::Options,
    #[command(subcommand)]
    part: Option<Part>,
}

/// The parts of this program that a script or the program itself starts.
#[derive(Debug, Subcommand)]
enum Part {
    /// Takes locks until told to stop
    #[command(hide = true)]
    Client(client::Options),
    /// Compares the workers of two versions, which `.ci/compare` builds
    Compare(drill::compare::Options),
}

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(Part::Client(options)) = args.part {
        client::run(options).await;
        return ExitCode::SUCCESS;
    }
    if let Some(Part::Compare(options)) = &args.part {
        let passed = LocalSet::new().run_until(drill::compare::run_all(options)).await;
        return ExitCode::from(u8::from(!passed));
    }
    if let Some(drills) = args.drill {
        let passed =
            LocalSet::new().run_until(drill::run_all(&drills, args.seed, &args.slow)).await;
        return ExitCode::from(u8::from(!passed));
    }
    let dir = TempDir::with_prefix("torture-").expect("failed to create a temporary folder");
    // Futures that wait with async closures are not `Send`.
    LocalSet::new().run_until(torture(&args, dir.path())).await;

    let failovers = args.topology.loses_locks();
    let rules =
        Rules { ttl: args.topology.ttl(), loses_locks: args.amnesia || failovers, failovers };
    let verdict = checker::check(&history::read(dir.path()), &rules);
    let violations = &verdict.violations;
    if !violations.is_empty() {
        violations.iter().take(MAX_PRINTED).for_each(|violation| eprintln!("{violation}"));
        eprintln!("{} violations; the history is in {}", violations.len(), dir.keep().display());
    }
    let topology = match args.topology {
        Topology::Server => String::new(),
        other => format!(", {other}"),
    };
    println!("seed {}, {} s{topology}: {verdict}", args.seed, args.seconds);
    let subject = if args.amnesia { "--amnesia".to_owned() } else { args.topology.to_string() };
    println!("| `{subject}` | {} | {} {}", args.seconds, args.seed, verdict.cells());
    let is_unsafe = violations.iter().any(|violation| violation.kind.is_safety());
    ExitCode::from(match violations.len() {
        0 => 0,
        _ if is_unsafe => 1,
        _ => ONLY_LIVENESS,
    })
}

/// Runs clients, servers and faults, and leaves the history in `dir`.
async fn torture(args: &Args, dir: &Path) {
    let testbed = Arc::new(Testbed::start(dir, args.seed, args.topology, args.amnesia).await);
    let observer = tokio::spawn(Arc::clone(&testbed).observe());
    let end = Instant::now() + Duration::from_secs(args.seconds);
    let mut faults = JoinSet::new();
    for (number, planned) in Schedule::new(args.seed, args.topology, args.amnesia).enumerate() {
        sleep(planned.after).await;
        if Instant::now() >= end {
            break;
        }
        faults.spawn_local(Arc::clone(&testbed).inject(number, planned));
        if number % FAULTS_PER_PHASE == FAULTS_PER_PHASE - 1 {
            wait_until_healed(&mut faults).await;
            testbed.recover().await;
            testbed.burst(planned.client).await;
        }
    }
    wait_until_healed(&mut faults).await;
    testbed.recover().await;
    testbed.burst(0).await;
    testbed.stop().await;
    observer.abort();
}

/// Waits until all faults are healed.
async fn wait_until_healed(faults: &mut JoinSet<()>) {
    while let Some(healed) = faults.join_next().await {
        healed.expect("the task of a fault panicked");
    }
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
