//! `lockctl run`: a command that runs while this process holds a lock.

mod acquire;
pub(crate) mod args;
mod processes;
mod signals;

use std::io;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::process::{self, Command};
use std::time::{Duration, Instant};

use anyhow::Error;
use lock_runtime::{LockError, LockGuard};
use rustix::process::{Signal, WaitStatus, set_parent_process_death_signal};
use tokio::select;
use tokio::time::{sleep, timeout};

use self::acquire::{Wait, request};
use self::args::{Exec, Run};
use self::processes::Processes;
use self::signals::Signals;
use crate::exit::{LOST, Usage};
use crate::log::{report, report_error};
use crate::store::Store;

/// How long the command has after SIGTERM, even if the lock is lost already.
const SHORTEST_GRACE: Duration = Duration::from_millis(500);
/// How long a signal may take to arrive here after it has ended the command.
const SIGNAL_DELAY: Duration = Duration::from_millis(100);
/// How often to look at the clock of the lease.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the command, and returns the exit code.
pub(crate) async fn run(store: &Store, options: &Run) -> Result<u8, Error> {
    // A lease may have no more than a quarter left when it is renewed.
    if options.grace() > options.ttl / 5 {
        return Err(Usage::new("`--grace` is longer than a fifth of the ttl").into());
    }
    let (url, builder) = (store.url()?, store.builder()?);
    let (wait, mut signals) = (Wait::start(options.wait), Signals::new()?);
    let connect = async || {
        let mut builder = builder.clone();
        if !options.wait.is_zero() && wait.left() < builder.connect_timeout_for(url) {
            builder = builder.connect_timeout(wait.left());
        }
        builder.connect(url).await
    };
    let locks = select! {
        locks = wait.retry(connect) => locks?,
        signal = signals.next() => return Ok(code_of_signal(signal.as_raw())),
    };
    let code = select! {
        acquired = wait.retry(async || request(&locks, options).wait(wait.left()).await) => match acquired {
            Ok(guard) => run_holding(guard, options, &mut signals).await,
            Err(error) => skip(error, options),
        },
        signal = signals.next() => Ok(code_of_signal(signal.as_raw())),
    };
    // A process that exits does not release its locks.
    locks.shutdown().await;
    code
}

/// Returns the exit code for a command that does not run.
fn skip(error: LockError, options: &Run) -> Result<u8, Error> {
    let code = match error {
        LockError::Done { .. } => 0,
        LockError::Busy { .. } => options.busy_exit_code,
        _ => return Err(error.into()),
    };
    report(&error);
    Ok(code)
}

async fn run_holding(guard: LockGuard, options: &Run, signals: &mut Signals) -> Result<u8, Error> {
    let started = Instant::now();
    let processes = start(options, &guard)?;
    let Some(status) = supervise(processes, &guard, signals, options.grace()).await? else {
        let cause = match (options.max_hold, guard.run(async {}).await) {
            (Some(limit), _) if started.elapsed() >= limit => "`--max-hold` was reached".to_owned(),
            (_, Err(loss)) => loss.to_string(),
            (_, Ok(())) => {
                let keys: Vec<_> = guard.keys().map(|key| format!("{key:?}")).collect();
                format!("the lock {} could not be kept", keys.join(" or "))
            }
        };
        report(&format!("{cause}, and the command was stopped"));
        return Ok(LOST);
    };
    let code = code_of(status);
    // Many programs exit with 0 when they are asked to stop in the middle of their work.
    if options.once.is_some() && code == 0 && !signals.was_interrupted().await {
        guard.mark_done();
    }
    match guard.release().await {
        Ok(()) => Ok(code),
        Err(error) => {
            report_error(&error);
            // If the store does not reply, the lock expires by itself.
            Ok(if error.is_lost() && code == 0 { LOST } else { code })
        }
    }
}

/// Becomes the command of a `lockctl run`, and lives no longer than that. Returns the exit code of a failure.
pub(crate) fn exec(Exec { parent, command }: &Exec) -> u8 {
    let bound = set_parent_process_death_signal(Some(Signal::KILL));
    if bound.is_err() || parent_id() != *parent {
        return LOST;
    }
    let error = Command::new(&command[0]).args(&command[1..]).exec();
    report(&format!("{}: {error}", command[0].display()));
    if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }
}

fn start(options: &Run, guard: &LockGuard) -> io::Result<Processes> {
    let mut command = Command::new("/proc/self/exe");
    command.args(["exec", &process::id().to_string(), "--"]).args(&options.command);
    // Those of an outer `lockctl run` describe another lock.
    command.env_remove("LOCK_KEY").env_remove("LOCK_TOKEN").env_remove("LOCK_FENCE");
    if let [key] = &options.keys[..] {
        command.env("LOCK_KEY", key);
        command.envs(guard.lease().token().map(|token| ("LOCK_TOKEN", token.to_string())));
        command.envs(guard.fence().map(|fence| ("LOCK_FENCE", fence.to_string())));
    }
    for (number, key) in (1..).zip(&options.keys) {
        let name = format!("LOCK_FENCE_{number}");
        match guard.fence_of(key.as_str()) {
            Some(fence) => command.env(name, fence.to_string()),
            None => command.env_remove(name),
        };
    }
    Processes::start(&mut command)
}

/// Waits for the end of the command; `None` if the lock was lost, and the command was stopped.
async fn supervise(
    mut processes: Processes,
    guard: &LockGuard,
    signals: &mut Signals,
    grace: Duration,
) -> io::Result<Option<WaitStatus>> {
    select! {
        status = all_ended(&mut processes, signals, grace) => return status.map(Some),
        () = nearly_lost(guard, grace) => {}
    }
    // Another holder may have started if nothing is left.
    processes.stop(guard.remaining().max(SHORTEST_GRACE).min(grace)).await;
    Ok(None)
}

/// Waits for the end of the command, and of what a signal has to stop with it.
async fn all_ended(
    processes: &mut Processes,
    signals: &mut Signals,
    grace: Duration,
) -> io::Result<WaitStatus> {
    let status = loop {
        select! {
            signal = signals.next() => processes.pass_on(signal),
            status = processes.command_ended() => break status?,
        }
    };
    let ended = Instant::now();
    if processes.are_left() {
        // A signal to all processes may have ended the command before it arrives here.
        let late = async {
            loop {
                processes.pass_on(signals.next().await);
            }
        };
        let _ = timeout(SIGNAL_DELAY, late).await;
    }
    processes.stop_rest(status, ended, grace).await;
    Ok(status)
}

/// Waits until the lease is lost, or has no more than `grace` left because it is not renewed.
async fn nearly_lost(guard: &LockGuard, grace: Duration) {
    loop {
        let left = guard.remaining().saturating_sub(grace);
        if left.is_zero() {
            return;
        }
        select! {
            _ = guard.lost() => {}
            // While the machine is suspended, timers stand still, but the lease does not.
            () = sleep(left.min(CLOCK_INTERVAL)) => {}
        }
    }
}

fn code_of(status: WaitStatus) -> u8 {
    let code = status.exit_status().and_then(|code| code.try_into().ok());
    code.unwrap_or_else(|| code_of_signal(status.terminating_signal().unwrap_or_default()))
}

fn code_of_signal(signal: i32) -> u8 {
    u8::try_from(signal).unwrap_or_default().saturating_add(128)
}
