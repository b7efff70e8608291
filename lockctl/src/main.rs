//! Runs commands while holding a distributed lock, and inspects locks.

mod args;
#[cfg(target_os = "linux")]
mod run;
mod show;
mod text;

use std::io::{self, ErrorKind, Write as _};
use std::process::ExitCode;
use std::{fmt, fs};

use anyhow::Error;
use clap::{CommandFactory as _, Parser as _};
use lock_runtime::{LockError, LockManager};
use tracing_subscriber::filter::LevelFilter;

use crate::args::{Action, Args, StoreAction};

/// Another holder has the lock: `EX_TEMPFAIL`.
const BUSY: u8 = 75;
/// The lock was lost: `EX_SOFTWARE`.
const LOST: u8 = 70;
/// The store cannot be used: `EX_UNAVAILABLE`.
const UNAVAILABLE: u8 = 69;
/// Invalid arguments: `EX_USAGE`.
const USAGE: u8 = 64;

/// Nothing reads the output any longer: 128 and the number of SIGPIPE.
const SIGPIPE: u8 = 128 + 13;

/// One thread, because the kernel ties a child to the thread that has started it.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = match Args::try_parse() {
        Ok(args) => args,
        Err(error) => {
            let _ = error.print();
            return if error.use_stderr() { USAGE } else { 0 }.into();
        }
    };
    // Standard output is for results, and for the command. Renewals must not wait for a slow reader of the log.
    let (messages, _flushed_at_the_end) = tracing_appender::non_blocking(io::stderr());
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::WARN)
        .with_writer(messages)
        .without_time()
        .with_target(false)
        .init();
    match execute(args).await {
        Ok(code) => code.into(),
        Err(error) if is_broken_pipe(&error) => SIGPIPE.into(),
        Err(error) => {
            report(&format!("{error:#}"));
            code_of(&error).into()
        }
    }
}

/// Carries out the command, and returns the exit code.
async fn execute(args: Args) -> Result<u8, Error> {
    match args.action {
        Action::WithStore(action) => with_store(args.url, action).await,
        Action::Completions { shell } => {
            clap_complete::generate(shell, &mut Args::command(), "lockctl", &mut io::stdout());
            Ok(0)
        }
        Action::Man { folder } => {
            fs::create_dir_all(&folder)?;
            clap_mangen::generate_to(Args::command(), folder)?;
            Ok(0)
        }
        #[cfg(target_os = "linux")]
        Action::Exec(exec) => Ok(run::exec(&exec)),
    }
}

async fn with_store(url: Option<String>, action: StoreAction) -> Result<u8, Error> {
    let Some(url) = url else {
        return Err(Usage("there is no store; set `--url` or LOCK_URL").into());
    };
    if url.starts_with("memory:") {
        return Err(
            Usage("other processes do not see the locks of `memory://`; name a server").into()
        );
    }
    let locks = match LockManager::connect(&url).await {
        // A user that may not take locks may still look at them. Each request has its own check.
        Err(error)
            if error.to_string().contains("no permissions to run") && action.only_reads() =>
        {
            LockManager::builder().connect_lazy(url)?
        }
        connected => connected?,
    };
    let code = match action {
        #[cfg(target_os = "linux")]
        StoreAction::Run(options) => run::run(&locks, options).await,
        StoreAction::List { pattern, json } => show::list(&locks, &pattern, json).await,
        StoreAction::Watch { pattern, interval, json } => {
            show::watch(&locks, &pattern, interval, json).await
        }
        StoreAction::Inspect { key, json } => show::inspect(&locks, key, json).await,
        StoreAction::Release { key, token, .. } => show::release(&locks, key, token).await,
    };
    // A process that exits does not release its locks.
    locks.shutdown().await;
    code
}

/// Prints a message, in one piece, because the command prints to the same stream. If nothing reads it any longer,
/// that is no reason to stop.
fn report(message: &dyn fmt::Display) {
    let message = text::printable(&message.to_string());
    let _ = io::stderr().write_all(format!("lockctl: {message}\n").as_bytes());
}

/// Returns the exit code for an error.
fn code_of(error: &Error) -> u8 {
    match error.downcast_ref::<LockError>() {
        Some(LockError::Busy { .. }) => BUSY,
        Some(LockError::Unavailable { .. }) => UNAVAILABLE,
        Some(LockError::Lost { .. }) => LOST,
        Some(_) => USAGE,
        None if error.is::<Usage>() => USAGE,
        None => 1,
    }
}

/// As with `lockctl list | head -1`.
fn is_broken_pipe(error: &Error) -> bool {
    error.downcast_ref().is_some_and(|error: &io::Error| error.kind() == ErrorKind::BrokenPipe)
}

/// An invalid combination of arguments.
#[derive(Debug)]
struct Usage(&'static str);

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Usage {}
