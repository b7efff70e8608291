//! `lockctl run`: runs a command while this process holds a lock.
//!
//! The library stops a Rust body by dropping its future. A command is a tree of processes, and
//! stopping it takes signals and time. So this module has to begin early: the command must be gone
//! before the lease ends, because another holder may start then.
//!
//! 1. `acquire` connects and takes the lock, within `--wait`.
//! 2. [`start`] starts the command by way of [`exec`], so that the kernel kills it if this process
//!    dies. `killer` then kills what the command has started.
//! 3. [`supervise`] passes signals on until the command ends. If the lease is not renewed, it sends
//!    SIGTERM one *grace* period before the lease ends, and SIGKILL when it ends.
//! 4. The lock is released, after `--once` has recorded a success.
//!
//! `signals` receives the signals that are meant for the command. `processes` finds, signals and
//! awaits the command and everything that it has started. `nested` warns a script that asks for its
//! own lock.

mod acquire;
pub(crate) mod args;
pub(crate) mod killer;
mod nested;
mod processes;
mod signals;

use std::io;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::process::{self, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Error};
use contract::internal::TokenExt as _;
use lock_runtime::{LockError, LockGuard, Token};
use rustix::process::{Signal, WaitStatus, set_parent_process_death_signal};
use tokio::select;
use tokio::time::{sleep, timeout};

use self::acquire::{Wait, request};
use self::args::{Exec, Run};
use self::processes::Processes;
use self::signals::Signals;
use crate::exit::LOST;
use crate::log::{report, report_error};
use crate::store::Store;

/// How long the command may clean up after SIGTERM if the lock is already lost, unless `--grace` is
/// shorter. It is brief, because the next holder may already be running.
const SHORTEST_GRACE: Duration = Duration::from_millis(500);
/// How long to wait for a signal that has reached the command before this process. See
/// [`wait_for_command`].
const SIGNAL_DELAY: Duration = Duration::from_millis(100);
/// How often to read the remaining time of the lease. Timers stand still while the machine is
/// suspended, but the lease runs on, so one long sleep could end far too late.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the command, and returns the exit code.
pub(crate) async fn run(store: &Store, options: &Run) -> Result<u8, Error> {
    options.check_ttl()?;
    let url = store.url()?;
    let builder = store.builder()?;
    let wait = Wait::start(options.wait);
    processes::adopt_orphans()?;
    let mut signals = Signals::new().context("signals cannot be caught")?;
    let connect = async || {
        let mut builder = builder.clone();
        // Connecting must not outlast `--wait`. Without a wait, it keeps its usual limit.
        if !options.wait.is_zero() && wait.left() < builder.connect_timeout_for(url) {
            builder = builder.connect_timeout(wait.left());
        }
        builder.connect(url).await
    };
    let locks = select! {
        locks = wait.retry(connect) => locks?,
        signal = signals.next() => return Ok(code_of_signal(signal.as_raw())),
    };
    let acquire = async {
        // This comes first, because the wait may never end.
        let is_nested = nested::report_outer_holder(&locks, options).await;
        (wait.retry(async || request(&locks, options).wait(wait.left()).await).await, is_nested)
    };
    let code = select! {
        (acquired, is_nested) = acquire => match acquired {
            Ok(guard) => run_holding(guard, options, &mut signals).await,
            Err(error) => skip(error, options, is_nested),
        },
        signal = signals.next() => Ok(code_of_signal(signal.as_raw())),
    };
    // Releases in the background end with the process. Without this, a lock whose guard was
    // dropped, or whose acquire a signal interrupted, could stay taken for its ttl.
    locks.shutdown_within(store.shutdown_limit()).await;
    code
}

/// Reports why the command does not run, and returns the exit code.
fn skip(error: LockError, options: &Run, is_nested: bool) -> Result<u8, Error> {
    let code = match error {
        LockError::Done { .. } => 0,
        LockError::Busy { .. } => options.busy_exit_code,
        _ => return Err(error.into()),
    };
    // Other data under the key, such as a cache entry, may block every run. Even `--quiet` has to report that.
    let is_foreign = matches!(
        &error,
        LockError::Busy { holder: Some(value), retry_after, kept_by: None, .. }
            if retry_after.is_none() || Token::parse(value).is_none()
    );
    if options.quiet && !is_foreign {
        return Ok(code);
    }
    let mut message = error.to_string();
    // The library's message quotes only the token of a holder, because services log it. An operator
    // needs any other value too, to find the program that has written it.
    if let LockError::Busy { holder: Some(value), .. } = &error
        && !message.contains(&format!("{value:?}"))
    {
        message = format!("{message}; the key contains {value:?}");
    }
    // Users of `flock` expect `--timeout` to wait for the lock. A nested run would wait for itself.
    if error.is_busy() && options.wait.is_zero() && !is_foreign && !is_nested {
        message += "; to wait for the lock, add `--wait`";
    }
    report(&message);
    Ok(code)
}

/// Runs the command under the lock, releases the lock, and returns the exit code.
async fn run_holding(guard: LockGuard, options: &Run, signals: &mut Signals) -> Result<u8, Error> {
    let started = Instant::now();
    let processes = start(options, &guard).context("the command cannot be started")?;
    let Some(status) = supervise(processes, &guard, signals, options.grace()).await? else {
        // Running an empty future fetches the error of a lost lease. There may be none yet, because
        // the command is stopped ahead of the loss.
        let cause = match (options.max_hold(), guard.run(async {}).await) {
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
    // Many programs exit with 0 when they are asked to stop in the middle of their work. Recording
    // that as a success would skip the unfinished work for the whole period.
    if options.once.is_some() && code == 0 && !signals.was_interrupted().await {
        guard.mark_done();
    }
    match guard.release().await {
        Ok(()) => Ok(code),
        Err(error) => {
            report_error(&error);
            // A lost lock means that the command may not have run alone, which must not look like a
            // success. Any other failure leaves the command's code, and the lock expires by itself.
            Ok(if error.is_lost() && code == 0 { LOST } else { code })
        }
    }
}

/// The hidden `lockctl exec`: asks the kernel for SIGKILL when the parent dies, and then replaces
/// this process with the command. Returns only on a failure, with its exit code.
///
/// Without this, a `lockctl` that is killed would leave its command running while the lock expires.
/// The child has to make the request itself. Doing so between fork and exec would need `unsafe`, so
/// the tool starts itself once more instead.
pub(crate) fn exec(Exec { parent, command }: &Exec) -> u8 {
    // When the first process of a container ends, the kernel kills all others anyway.
    if *parent != 1
        && let Err(error) = set_parent_process_death_signal(Some(Signal::KILL))
    {
        report(&processes::refused("PR_SET_PDEATHSIG", error));
        return LOST;
    }
    // If the parent died before the request, no signal will come, and nothing renews the lock.
    if parent_id() != *parent {
        return LOST;
    }
    let error = Command::new(&command[0]).args(&command[1..]).exec();
    report(&format!("{}: {error}", command[0].display()));
    // The codes that a shell uses for these failures.
    if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }
}

/// Starts the command, with the keys, the token and the fences in its environment.
fn start(options: &Run, guard: &LockGuard) -> io::Result<Processes> {
    // This path still works if an upgrade has replaced or deleted the program during a long wait.
    let mut command = Command::new("/proc/self/exe");
    command.args(["exec", &process::id().to_string(), "--"]).args(&options.command);
    // Variables inherited from an outer `lockctl run` describe another lock.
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

/// Waits for the command to end. Returns `None` if the lock could not be kept, and the command was
/// stopped.
async fn supervise(
    mut processes: Processes,
    guard: &LockGuard,
    signals: &mut Signals,
    grace: Duration,
) -> io::Result<Option<WaitStatus>> {
    select! {
        status = wait_for_command(&mut processes, signals, grace) => return status.map(Some),
        () = nearly_lost(guard, grace) => {}
    }
    // The command gets what is left of the lease, which is normally the grace. After a sudden loss
    // nothing is left and another holder may have started, so it gets only the minimum.
    processes.stop(guard.remaining().max(SHORTEST_GRACE).min(grace)).await;
    Ok(None)
}

/// Passes signals on until the command ends. If a signal has stopped it, also stops the processes
/// that it leaves behind, which would otherwise work on without the lock.
async fn wait_for_command(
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
    if processes.any_running() {
        // A service manager or a terminal signals all processes at once, and the command may exit
        // before the signal is seen here. Wait a moment, or that would pass for a normal end.
        let late = async {
            loop {
                processes.pass_on(signals.next().await);
            }
        };
        let _ = timeout(SIGNAL_DELAY, late).await;
    }
    processes.stop_leftovers(status, ended, grace).await;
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
            () = sleep(left.min(CLOCK_INTERVAL)) => {}
        }
    }
}

/// Returns the exit code as a shell reports it: that of the command, or 128 + n after signal n.
fn code_of(status: WaitStatus) -> u8 {
    let code = status.exit_status().and_then(|code| code.try_into().ok());
    code.unwrap_or_else(|| code_of_signal(status.terminating_signal().unwrap_or_default()))
}

fn code_of_signal(signal: i32) -> u8 {
    u8::try_from(signal).unwrap_or_default().saturating_add(128)
}
