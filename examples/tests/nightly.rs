//! The nightly job in two processes, each standing in for a machine.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use chrono::{DateTime, Utc};
use harness::{Child, Server, Signal};

const LIMIT: Duration = Duration::from_secs(60);

/// Runs the program, and returns the time of each line such as `nightly: 03:00:00 ran`.
async fn run(redis: &Server, options: &[&str]) -> Vec<String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nightly"));
    let process = Child::spawn(command.args(["--redis-url", &redis.url()]).args(options));
    process.line_matching("nightly: closed", LIMIT).await;
    let time = |line: String| Some(line.strip_prefix("nightly: ")?.strip_suffix(" ran")?.into());
    process.lines().into_iter().filter_map(time).collect()
}

#[tokio::test]
async fn runs_job_once_in_two_processes() {
    let redis = Server::start().await;
    let options = ["--schedule", "* * * * * *", "--runs", "3"];

    let (first, second) = tokio::join!(run(&redis, &options), run(&redis, &options));

    let times = [first, second].concat();
    assert!(!times.is_empty());
    assert_eq!(times.iter().collect::<BTreeSet<_>>().len(), times.len(), "{times:?}");
}

#[tokio::test]
async fn ends_on_sigterm_between_two_runs() {
    let redis = Server::start().await;
    let mut command = Command::new(env!("CARGO_BIN_EXE_nightly"));
    command.args(["--redis-url", &redis.url()]);
    let machine = Child::spawn(&command);
    machine.line_matching("next run at", LIMIT).await;
    machine.send(Signal::TERM);
    assert!(machine.exited(LIMIT).await.success());
}

#[tokio::test]
async fn skips_job_on_machine_with_slow_clock() {
    let redis = Server::start().await;
    let at = async |due: DateTime<Utc>| run(&redis, &["--at", &due.to_rfc3339()]).await.len();
    let due = Utc::now() - Duration::from_secs(7_200);
    assert_eq!(at(due).await, 1);

    // The job has ended when the slow clock reaches the scheduled time.
    assert_eq!(at(due).await, 0);
    assert_eq!(at(due + Duration::from_secs(3_600)).await, 1);
}

#[tokio::test]
async fn fails_to_make_up_for_a_time_that_is_too_old() {
    let due = Utc::now() - Duration::from_secs(2 * 24 * 3_600);
    let mut command = Command::new(env!("CARGO_BIN_EXE_nightly"));
    let process =
        Child::spawn(command.args(["--redis-url", "memory://", "--at", &due.to_rfc3339()]));
    process.line_matching("the job has skipped a run", LIMIT).await;
    assert_eq!(process.exited(LIMIT).await.code(), Some(1));
}
