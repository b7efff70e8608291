//! A scheduled job that is started on every machine and runs on only one of them.
//!
//! Start it twice with the same Redis and compare the output:
//!
//! ```text
//! REDIS_URL=redis://127.0.0.1 cargo run -p examples --bin nightly -- --schedule '*/20 * * * * *'
//! REDIS_URL=redis://127.0.0.1 cargo run -p examples --bin nightly -- --schedule '*/20 * * * * *'
//! ```

use std::time::Duration;

use chrono::{DateTime, Utc};
use clap::Parser;
use cron::Schedule;
use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::select;
use tokio::time::sleep;

/// Runs a scheduled job once, however many machines start it
#[derive(Debug, Parser)]
struct Args {
    /// When to run, in UTC: second, minute, hour, day of month, month, day of week
    #[arg(long, default_value = "0 0 3 * * *")]
    schedule: Schedule,

    /// Exit after this many scheduled times
    #[arg(long, default_value_t = u32::MAX, hide_default_value = true)]
    runs: u32,

    /// Make up for the run of this time, such as 2030-01-31T03:00:00Z, and exit
    #[arg(long)]
    at: Option<DateTime<Utc>>,

    /// Redis server that stores the lock, shared by all machines
    #[arg(long, env, hide_env_values = true, default_value = "memory://")]
    redis_url: String,
}

/// Writes the report that is due at a Unix time, unless another machine does or did.
///
/// The key names the scheduled time, which is the same on all machines. So a machine whose clock is slow finds the
/// record of `once`, and the next run has a key of its own.
#[redis_lock(key = "nightly:report:<due>", ttl = "30s", once = "2d", done = Ok("skipped: already done"))]
async fn report(due: i64) -> Result<&'static str, LockError> {
    sleep(Duration::from_millis(20)).await; // Simulates the work.
    Ok("ran")
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let args = Args::parse();
    let terminated = examples::terminated()?;
    let locks = LockManager::connect(&args.redis_url).await?;
    locks.install();
    if args.redis_url.starts_with("memory:") {
        println!("nightly: the lock is in memory; set REDIS_URL to share it between processes");
    }

    select! {
        () = run(&args) => {}
        () = terminated => {}
    }
    // Waits until the lock of an interrupted report has been released.
    locks.shutdown().await;
    println!("nightly: closed");
    Ok(())
}

/// Tries to run the job at each scheduled time, at most `runs` times.
async fn run(args: &Args) {
    if let Some(due) = args.at {
        return run_at(due).await;
    }
    let mut last = DateTime::UNIX_EPOCH;
    for _ in 0..args.runs {
        let Some(next) = args.schedule.after(&Utc::now().max(last)).next() else {
            break;
        };
        run_at(next).await;
        last = next;
    }
}

async fn run_at(due: DateTime<Utc>) {
    println!("nightly: next run at {}", due.format("%F %T"));
    sleep((due - Utc::now()).to_std().unwrap_or_default()).await;
    let outcome = match report(due.timestamp()).await {
        Ok(outcome) => outcome.to_owned(),
        Err(error) if error.is_busy() => format!("skipped: {error}"),
        Err(error) => format!("failed: {error}"),
    };
    println!("nightly: {} {outcome}", due.format("%T"));
}
