//! The jobs of the example `nightly` at their edges. Each instance is a process of this test program, which runs both
//! jobs with work that the test controls.

#[path = "../nightly/jobs.rs"]
mod jobs;

use std::collections::BTreeSet;
use std::env;
use std::process::Command;

use anyhow::bail;
use chrono::Utc;
use cron::Schedule;
use harness::{Child, Clock, Server, Signal, eventually};
use lock_runtime::LockManager;
use tokio::signal::unix::{SignalKind, signal};

use self::jobs::{report, run_at, sync};
use crate::support::LIMIT;

/// The constant key of each job.
const JOBS: [&str; 2] = ["sync", "nightly:report"];

/// Makes each run of an instance last until `SIGUSR1`, and then fail.
const STUCK: (&str, &str) = ("JOB_IS_STUCK", "1");
/// Makes an instance call each job once for this time, instead of every second.
const DUE: (&str, &str) = ("JOB_DUE", "1900000000");

#[tokio::test]
async fn runs_each_period_once_with_skewed_clocks() {
    if run_as_instance().await {
        return;
    }
    let redis = Server::start().await;
    let clocks = [-1, 0, 1].map(|ahead| {
        let clock = Clock::new();
        clock.set(ahead);
        clock
    });
    let instances = clocks.each_ref().map(|clock| {
        let mut command = command("runs_each_period_once_with_skewed_clocks", &redis);
        clock.apply_to(&mut command);
        Child::spawn(&command)
    });
    for job in JOBS {
        eventually("all instances have reached the same time", LIMIT, async || {
            let [a, b, c] = instances.each_ref().map(|instance| times(instance, job, "returned"));
            a.iter().any(|due| b.contains(due) && c.contains(due))
        })
        .await;
    }
    for instance in &instances {
        instance.kill();
        instance.exited(LIMIT).await;
    }

    for job in JOBS {
        let all = |event| instances.iter().flat_map(move |instance| times(instance, job, event));
        for due in all("returned").collect::<BTreeSet<_>>() {
            assert_eq!(all("began").filter(|began| *began == due).count(), 1, "{job} at {due}");
        }
    }
}

#[tokio::test]
async fn starts_no_run_beside_one_that_outlasts_its_period() {
    if run_as_instance().await {
        return;
    }
    let redis = Server::start().await;
    let locks = LockManager::connect(redis.url()).await.unwrap();
    let command = || command("starts_no_run_beside_one_that_outlasts_its_period", &redis);
    let slow = Child::spawn(command().envs([STUCK]));
    await_runs(&slow, 1).await;

    // This instance starts after the slow run has begun, so it only knows later periods.
    let (clock, mut next) = (Clock::new(), command());
    clock.apply_to(&mut next);
    let next = Child::spawn(&next);
    for job in JOBS {
        eventually("the next period has come", LIMIT, async || {
            assert_eq!(times(&next, job, "began"), [0; 0], "two runs of {job} overlap");
            waiters(&locks, job).await == 1
        })
        .await;
    }

    slow.send(Signal::USR1);
    await_runs(&next, 1).await;
    // The loop goes on after the failure, and skips the period that has passed meanwhile. The other instance is set
    // back, or it might win every later run.
    clock.set(-3_600);
    await_runs(&slow, 2).await;
    for job in JOBS {
        assert!(times(&slow, job, "began")[1] > times(&slow, job, "began")[0] + 1);
    }
}

#[tokio::test]
async fn takes_over_a_run_after_a_failure_and_after_a_crash() {
    if run_as_instance().await {
        return;
    }
    let redis = Server::start().await;
    let locks = LockManager::connect(redis.url()).await.unwrap();
    let start = |settings: &[(&str, &str)]| {
        let mut command = command("takes_over_a_run_after_a_failure_and_after_a_crash", &redis);
        Child::spawn(command.envs(settings.iter().copied()))
    };
    let failing = start(&[DUE, STUCK]);
    await_runs(&failing, 1).await;
    let crashing = start(&[DUE, STUCK]);
    await_waiters(&locks, 1).await;
    let succeeding = start(&[DUE]);
    await_waiters(&locks, 2).await;
    let late = start(&[DUE]);
    await_waiters(&locks, 3).await;

    failing.send(Signal::USR1);
    await_runs(&crashing, 1).await;
    crashing.kill();
    // The two locks of a dead holder may expire at different times. This is the order that needs the second `wait`.
    for job in JOBS {
        let period = format!("{job}:{}", DUE.1);
        expire(&locks, job).await;
        eventually("the next instance waits", LIMIT, async || waiters(&locks, &period).await == 1)
            .await;
        expire(&locks, &period).await;
    }

    await_runs(&succeeding, 1).await;
    assert!(late.exited(LIMIT).await.success());
    for job in JOBS {
        assert_eq!((times(&late, job, "began").len(), times(&late, job, "returned").len()), (0, 1));
    }
}

/// Returns the command that starts a test of this file as an instance.
fn command(test: &str, redis: &Server) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args([&format!("schedule::{test}"), "--exact", "--nocapture", "--quiet"]);
    command.env("JOB_STORE", redis.url());
    command
}

/// Returns the scheduled times for which an instance has printed this event.
fn times(instance: &Child, job: &str, event: &str) -> Vec<i64> {
    let prefix = format!("{job} {event} ");
    instance.lines().iter().filter_map(|line| line.strip_prefix(&prefix)?.parse().ok()).collect()
}

async fn await_runs(instance: &Child, count: usize) {
    let have_begun = async || JOBS.iter().all(|job| times(instance, job, "began").len() >= count);
    eventually("both jobs have begun", LIMIT, have_begun).await;
}

async fn await_waiters(locks: &LockManager, count: usize) {
    for job in JOBS {
        eventually("the instance waits", LIMIT, async || waiters(locks, job).await == count).await;
    }
}

async fn waiters(locks: &LockManager, key: &str) -> usize {
    locks.inspect(key).await.unwrap().map_or(0, |lock| lock.waiters.len())
}

/// Frees the lock of a dead holder, instead of waiting for its ttl.
async fn expire(locks: &LockManager, key: &str) {
    let holder = locks.holder(key).await.unwrap().unwrap();
    assert!(locks.force_release(key, &holder.token).await.unwrap());
}

/// Runs both jobs if this process is an instance, and returns whether it is one.
async fn run_as_instance() -> bool {
    let Ok(url) = env::var("JOB_STORE") else { return false };
    let locks = LockManager::connect(url).await.unwrap();
    locks.install();
    let sync = |due| printed(JOBS[0], due, sync(due));
    let report = |due| printed(JOBS[1], due, report(due));
    if let Ok(due) = env::var(DUE.0) {
        let due = due.parse().unwrap();
        let _ = tokio::join!(sync(due), report(due));
    } else {
        let every_second: Schedule = "* * * * * *".parse().unwrap();
        tokio::join!(
            run_at(every_second.upcoming(Utc), locks.clone(), sync),
            run_at(every_second.upcoming(Utc), locks.clone(), report),
        );
    }
    true
}

async fn printed(
    job: &str,
    due: i64,
    call: impl Future<Output = anyhow::Result<bool>>,
) -> anyhow::Result<bool> {
    call.await.inspect(|_| println!("{job} returned {due}"))
}

async fn sync_stock(due: i64) -> anyhow::Result<()> {
    work(JOBS[0], due).await
}

async fn send_report(due: i64) -> anyhow::Result<()> {
    work(JOBS[1], due).await
}

async fn work(job: &str, due: i64) -> anyhow::Result<()> {
    let mut fail = signal(SignalKind::user_defined1())?;
    println!("{job} began {due}");
    if env::var_os(STUCK.0).is_some() {
        fail.recv().await;
        bail!("the test has ended the run");
    }
    Ok(())
}
