//! Runs commands while holding a distributed lock, and inspects locks.

mod args;
mod exit;
mod inspect;
mod log;
#[cfg(target_os = "linux")]
mod run;
mod show;
mod store;
mod text;

use std::process::ExitCode;
use std::{fs, io};

use anyhow::Error;
use clap::{CommandFactory as _, Parser as _};

use crate::args::{Action, Args, StoreAction};
use crate::exit::USAGE;
use crate::store::Store;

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
    let _flushed_at_the_end = log::start();
    execute(args).await.unwrap_or_else(|error| exit::fail(&error)).into()
}

/// Carries out the command, and returns the exit code.
async fn execute(args: Args) -> Result<u8, Error> {
    match args.action {
        #[cfg(target_os = "linux")]
        Action::Run(options) => run::run(&args.store, &options).await,
        Action::WithStore(action) => with_store(&args.store, action).await,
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

async fn with_store(store: &Store, action: StoreAction) -> Result<u8, Error> {
    let (url, builder) = (store.url()?, store.builder()?);
    let locks = match builder.clone().connect(url).await {
        // A user that may not take locks may still look at them. Each request has its own check.
        Err(error)
            if error.to_string().contains("no permissions to run") && action.only_reads() =>
        {
            builder.connect_lazy(url)?
        }
        connected => connected?,
    };
    let code = match action {
        StoreAction::List { pattern, json } => show::list(&locks, &pattern, json).await,
        StoreAction::Watch { pattern, interval, json } => {
            show::watch(&locks, &pattern, interval, json).await
        }
        StoreAction::Inspect { key, json } => inspect::inspect(&locks, key, json).await,
        StoreAction::Release { key, token, .. } => show::release(&locks, key, token).await,
        StoreAction::Forget { key } => show::forget(&locks, key).await,
    };
    locks.shutdown().await;
    code
}
