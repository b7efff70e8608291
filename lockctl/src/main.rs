//! Runs commands while holding a distributed lock, inspects locks, and checks stores.
//!
//! The tool takes its locks through the public API of `lock-runtime`, so it shares them with any
//! application that uses the same store and keys. It uses `contract::internal` only to read the
//! details of tokens, errors and log events. Its parts:
//!
//! - `args` and `store` are the command line. Their doc comments are the text of `--help`.
//!   `duration` reads its times, and `secrets` keeps misplaced keys and URLs out of its errors.
//! - `run` holds a lock around a command. It is the delicate part, and exists only on Linux,
//!   because it relies on the kernel to track and kill the command's processes.
//! - `check` tries out all that an application may ask of a store.
//! - `list`, `inspect` and `release` are the commands for operators. `search` finds their keys and
//!   gives hints, `client` is what `--long` says about a holder or a waiter, and `note` is what
//!   `inspect` says about a job's last run.
//! - `output` formats results, `log` prints messages, and `exit` turns errors into exit codes.
//!
//! Scripts depend on the exit codes and on standard output, so both stay stable. Standard output
//! carries only results, or the output of the command. Every message goes to standard error.

mod args;
mod check;
mod client;
mod duration;
mod exit;
mod inspect;
mod list;
mod log;
mod note;
mod output;
mod release;
#[cfg(target_os = "linux")]
mod run;
mod search;
mod secrets;
mod store;

use std::process::ExitCode;
use std::{fs, io};

use anyhow::{Context as _, Error};
use clap::{CommandFactory as _, Parser as _};
use contract::internal::{ForbiddenCommand, StoreErrorExt as _};
use lock_runtime::{LockError, postgres};
use tokio::runtime;

use crate::args::{Action, Args, StoreAction};
use crate::exit::USAGE;
use crate::store::Store;

fn main() -> ExitCode {
    // `parse` would exit with 2 for wrong arguments, where this tool promises 64. `--help` and
    // `--version` arrive as errors too, and exit with 0.
    let args = match Args::try_parse() {
        Ok(args) => args,
        Err(mut error) => {
            secrets::hide_in(&mut error);
            let _ = error.print();
            return if error.use_stderr() { USAGE } else { 0 }.into();
        }
    };
    let _flushed_at_the_end = log::start(args.action.warnings());
    let outcome = block_on(execute(&args.store, args.action));
    #[cfg(feature = "tls")]
    let outcome = outcome.map_err(|error| args.store.name_file(error));
    outcome.unwrap_or_else(|error| exit::fail(&error)).into()
}

/// Runs a command on this thread. The kernel kills the command of `run` when the *thread* that
/// started it ends, so that has to be the main thread, which lives as long as the process.
fn block_on(command: impl Future<Output = Result<u8, Error>>) -> Result<u8, Error> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("Tokio's runtime cannot be started")?;
    let outcome = runtime.block_on(command);
    // Dropping the runtime would wait for a DNS lookup that hangs, although its caller has given up.
    runtime.shutdown_background();
    outcome
}

/// Carries out the command, and returns the exit code.
async fn execute(store: &Store, action: Action) -> Result<u8, Error> {
    match action {
        #[cfg(target_os = "linux")]
        Action::Run(options) => run::run(&store.with_choices_of_url()?, &options).await,
        Action::Check { ttl, json } => check::check(&store.with_choices_of_url()?, ttl, json).await,
        Action::WithStore(action) => with_store(&store.with_choices_of_url()?, action).await,
        Action::Schema => {
            output::print(postgres::SCHEMA.trim_end())?;
            Ok(0)
        }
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
        #[cfg(target_os = "linux")]
        Action::KillOrphans { run } => Ok(run::killer::kill_orphans(run)),
    }
}

/// Connects, and carries out one of the commands for operators.
async fn with_store(store: &Store, action: StoreAction) -> Result<u8, Error> {
    let url = store.url()?;
    let builder = store.builder_for_operator(action.has_key())?;
    let locks = match builder.clone().connect(url).await {
        // Connecting checks that the user may take locks. A user with read-only permissions fails
        // that check, but may still list and inspect. A lazy connection checks only before a lock, and
        // the server still refuses each request that the user may not send.
        Err(LockError::Unavailable { source, .. })
            if source.find_cause::<ForbiddenCommand>().is_some() && action.only_reads() =>
        {
            builder.connect_lazy(url)?
        }
        connected => connected?,
    };
    let prefix = store.prefix();
    let code = match action {
        StoreAction::List { pattern, json, long: false } => {
            list::list(&locks, prefix, &pattern, json).await
        }
        StoreAction::List { pattern, json, long: true } => {
            list::list_long(&locks, prefix, &pattern, json).await
        }
        StoreAction::Records { pattern, json } => {
            list::records(&locks, prefix, &pattern, json).await
        }
        StoreAction::Watch { pattern, interval, json } => {
            list::watch(&locks, prefix, &pattern, interval, json).await
        }
        StoreAction::Inspect { key, json, long, value } => {
            inspect::inspect(&locks, prefix, key, json, long, value).await
        }
        StoreAction::Release { key, token, .. } => {
            release::release(&locks, prefix, key, token).await
        }
        StoreAction::Forget { key } => release::forget(&locks, prefix, key).await,
    };
    locks.shutdown_within(store.shutdown_limit()).await;
    code
}
