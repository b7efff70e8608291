//! Scheduled jobs at their edges. Each instance is a process of this test program, which runs two jobs with work that
//! the test controls.

use std::collections::BTreeSet;
use std::env;
use std::process::Command;
use std::time::Duration;

use anyhow::bail;
use chrono::{DateTime, Utc};
use cron::Schedule;
use harness::{Child, Clock, Server, Signal, eventually};
use lock_runtime::LockManager;
use lock_runtime::tasks::Run;
use tokio::signal::unix::{SignalKind, signal};

use crate::support::LIMIT;

/// The constant key of each job.
const JOBS: [&str; 2] = ["sync", "nightly:report"];

/// Makes each run of an instance last until `SIGUSR1`, and then fail.
const STUCK: (&str, &str) = ("JOB_IS_STUCK", "1");
/// Makes an instance run each job once for this Unix time, instead of every second.
const DUE: &str = "JOB_DUE";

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
    let instances = [0, 1, 2].map(|index| {
        let mut command = command("runs_each_period_once_with_skewed_clocks", &redis);
        clocks[index].apply_to(&mut command);
        Child::spawn(&command)
    });
    for job in JOBS {
        eventually("all instances have passed the same times", LIMIT, async || {
            let [a, b, c] = instances.each_ref().map(|instance| times(instance, job, "reached"));
            a.iter().filter(|due| b.contains(due) && c.contains(due)).count() >= 4
        })
        .await;
    }
    // Read before the instances are killed, because a run that is cut off is rightly repeated.
    for job in JOBS {
        let runs: Vec<_> = instances.iter().flat_map(|it| times(it, job, "began")).collect();
        assert!(!runs.is_empty());
        assert_eq!(runs.iter().collect::<BTreeSet<_>>().len(), runs.len(), "{job}: {runs:?}");
    }
}

#[tokio::test]
async fn runs_when_the_clock_jumps_to_its_time() {
    if run_as_instance().await {
        return;
    }
    let (redis, clock) = (Server::start().await, Clock::new());
    let log = redis.log();
    let mut command = command("runs_when_the_clock_jumps_to_its_time", &redis);
    clock.apply_to(&mut command);
    let instance = Child::spawn(command.env(DUE, (Utc::now().timestamp() + 3_600).to_string()));
    let is_waiting = async || JOBS.iter().all(|job| times(&instance, job, "reached").len() == 1);
    eventually("both jobs wait for their time", LIMIT, is_waiting).await;
    let grants = || log.count(|entry| entry.is("SET") && entry.has("lock:sync"));
    eventually("the job has made its trial", LIMIT, async || grants() > 0).await;
    log.settle().await;
    assert_eq!(grants(), 1, "a job takes its key once as a trial, and then waits for its time");
    assert!(JOBS.iter().all(|job| times(&instance, job, "began").is_empty()));

    clock.set(3_600);

    await_runs(&instance, 1).await;
}

#[tokio::test]
async fn starts_no_run_beside_one_that_outlasts_its_period() {
    if run_as_instance().await {
        return;
    }
    let redis = Server::start().await;
    let locks = LockManager::builder().key_prefix("lock:").connect(redis.url()).await.unwrap();
    let command = || command("starts_no_run_beside_one_that_outlasts_its_period", &redis);
    let slow = Child::spawn(command().envs([STUCK]));
    await_runs(&slow, 1).await;

    // This instance starts after the slow run has begun, so it only knows later periods.
    let (clock, mut next) = (Clock::new(), command());
    clock.apply_to(&mut next);
    let next = Child::spawn(&next);
    for job in JOBS {
        let third_period = times(&slow, job, "began")[0] + 2;
        eventually("a whole period has passed", LIMIT, async || {
            assert_eq!(times(&next, job, "began"), [0; 0], "two runs of {job} overlap");
            waiters(&locks, job).await == 1 && Utc::now().timestamp() >= third_period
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
    let locks = LockManager::builder().key_prefix("lock:").connect(redis.url()).await.unwrap();
    let due = Utc::now().timestamp().to_string();
    let start = |settings: &[(&str, &str)]| {
        let mut command = command("takes_over_a_run_after_a_failure_and_after_a_crash", &redis);
        Child::spawn(command.env(DUE, &due).envs(settings.iter().copied()))
    };
    let failing = start(&[STUCK]);
    await_runs(&failing, 1).await;
    let crashing = start(&[STUCK]);
    await_waiters(&locks, 1).await;
    let succeeding = start(&[]);
    await_waiters(&locks, 2).await;
    let late = start(&[]);
    await_waiters(&locks, 3).await;

    failing.send(Signal::USR1);
    await_runs(&crashing, 1).await;
    crashing.kill();
    // The two locks of a dead holder may expire at different times. This is the order that needs the second `wait`.
    for job in JOBS {
        let period = format!("{job}:{due}");
        expire(&locks, job).await;
        eventually("the next instance waits", LIMIT, async || waiters(&locks, &period).await == 1)
            .await;
        expire(&locks, &period).await;
    }

    await_runs(&succeeding, 1).await;
    assert!(late.exited(LIMIT).await.success());
    assert!(JOBS.iter().all(|job| times(&late, job, "began").is_empty()));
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
    let locks = LockManager::builder().key_prefix("lock:").connect(url).await.unwrap();
    let due = env::var(DUE).ok().map(|due| due.parse().unwrap());
    let schedule = |job| {
        let times: Box<dyn Iterator<Item = DateTime<Utc>>> = match due {
            Some(due) => Box::new(DateTime::from_timestamp(due, 0).into_iter()),
            None => Box::new("* * * * * *".parse::<Schedule>().unwrap().upcoming_owned(Utc)),
        };
        times.inspect(move |due| println!("{job} reached {}", due.timestamp()))
    };
    let job = async |job| {
        let work = async |run: Run| work(job, DateTime::<Utc>::from(run.due()).timestamp()).await;
        let catch_up = Duration::from_secs(due.map_or(0, |_| 3_600));
        locks
            .job(job)
            .repeat_failed_runs()
            .catch_up(catch_up)
            .at(schedule(job), work)
            .await
            .unwrap();
    };
    tokio::join!(job(JOBS[0]), job(JOBS[1]));
    true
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
