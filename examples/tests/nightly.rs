//! The nightly job in two processes, each standing in for a machine.

use std::process::Command;
use std::time::Duration;

use harness::{Child, Server, Signal};

const LIMIT: Duration = Duration::from_secs(60);

/// Runs the program, and returns the time and the outcome of each line such as `nightly: 03:00:00 ran`.
async fn run(redis: &Server, options: &[&str]) -> Vec<(String, String)> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nightly"));
    let process = Child::spawn(command.args(["--redis-url", &redis.url()]).args(options));
    process.line_matching("nightly: closed", LIMIT).await;
    let outcomes = process.lines().into_iter().filter_map(|line| {
        let (time, outcome) = line.strip_prefix("nightly: ")?.split_once(' ')?;
        (outcome == "ran" || outcome.starts_with("skipped: "))
            .then(|| (time.into(), outcome.into()))
    });
    outcomes.collect()
}

#[tokio::test]
async fn runs_job_once_in_two_processes() {
    let redis = Server::start().await;
    let options = ["--schedule", "* * * * * *", "--runs", "3"];

    let (first, second) = tokio::join!(run(&redis, &options), run(&redis, &options));

    let outcomes = [first, second].concat();
    assert_eq!(outcomes.len(), 6);
    for (due, _) in &outcomes {
        let runs = outcomes.iter().filter(|(time, outcome)| time == due && outcome == "ran");
        assert_eq!(runs.count(), 1, "{outcomes:?}");
    }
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
    let at = async |due| run(&redis, &["--at", due]).await.remove(0).1;
    assert_eq!(at("2020-01-01T03:00:00Z").await, "ran");

    // The job has ended when the slow clock reaches the scheduled time.
    assert_eq!(at("2020-01-01T03:00:00Z").await, "skipped: already done");
    assert_eq!(at("2020-01-02T03:00:00Z").await, "ran");
}
