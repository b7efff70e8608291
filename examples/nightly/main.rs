//! Scheduled jobs that are started on every machine and run on only one of them: a nightly report, and a job for every
//! minute. `jobs.rs` has the part to copy.
//!
//! Start it twice with the same Redis and compare the output:
//!
//! ```text
//! REDIS_URL=redis://127.0.0.1 cargo run -p examples --bin nightly -- --schedule '*/20 * * * * *'
//! REDIS_URL=redis://127.0.0.1 cargo run -p examples --bin nightly -- --schedule '*/20 * * * * *'
//! ```

mod jobs;

use std::time::Duration;

use chrono::{DateTime, Utc};
use clap::Parser;
use cron::Schedule;
use lock_runtime::LockManager;
use tokio::select;
use tokio::time::sleep;

use self::jobs::{report, run_at, sync};

/// Runs scheduled jobs once, however many machines start them
#[derive(Debug, Parser)]
struct Args {
    /// When to send the report, in UTC: second, minute, hour, day of month, month, day of week
    #[arg(long, default_value = "0 0 3 * * *")]
    schedule: Schedule,

    /// Exit after this many scheduled times of the report
    #[arg(long, default_value_t = usize::MAX, hide_default_value = true)]
    runs: usize,

    /// Make up for the report of this time, such as 2030-01-31T03:00:00Z, and exit
    #[arg(long)]
    at: Option<DateTime<Utc>>,

    /// Redis server that stores the lock, shared by all machines
    #[arg(long, env, hide_env_values = true, default_value = "memory://")]
    redis_url: String,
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

    let every_minute = "0 * * * * *".parse::<Schedule>()?.upcoming_owned(Utc);
    tokio::spawn(run_at(every_minute, locks.clone(), sync));
    select! {
        ended = tokio::spawn(run_reports(args, locks.clone())) => ended?,
        () = terminated => {}
    }
    // The jobs are in tasks of their own, so a run that has begun goes on meanwhile.
    locks.shutdown_within(Duration::from_secs(9)).await;
    println!("nightly: closed");
    Ok(())
}

/// Tries to send the report at the times that the arguments name.
async fn run_reports(args: Args, locks: LockManager) {
    let announce = |due: &DateTime<Utc>| println!("nightly: next run at {}", due.format("%F %T"));
    if let Some(due) = args.at {
        announce(&due);
        sleep((due - Utc::now()).to_std().unwrap_or_default()).await;
        let _ = report_and_print(due.timestamp()).await;
        return;
    }
    // A time that has passed does not count as a run.
    let times = args.schedule.upcoming_owned(Utc).filter(|due| *due > Utc::now());
    run_at(times.take(args.runs).inspect(announce), locks, report_and_print).await;
}

async fn report_and_print(due: i64) -> anyhow::Result<bool> {
    let result = report(due).await;
    let time = DateTime::from_timestamp(due, 0).unwrap_or_default().format("%T");
    match &result {
        Ok(true) => println!("nightly: {time} ran"),
        Ok(false) => println!("nightly: {time} skipped: already done"),
        Err(error) => println!("nightly: {time} failed: {error}"),
    }
    result
}

async fn send_report(_due: i64) -> anyhow::Result<()> {
    sleep(Duration::from_millis(20)).await; // Simulates the work.
    Ok(())
}

async fn sync_stock(_due: i64) -> anyhow::Result<()> {
    sleep(Duration::from_millis(20)).await; // Simulates the work.
    println!("nightly: the stock is synchronized");
    Ok(())
}
