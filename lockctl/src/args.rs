//! The command line. clap prints the doc comments of commands and options as `--help` and in the
//! manual pages, so they are written for users.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Parser, Subcommand};
use clap_complete::Shell;

use crate::check;
use crate::duration::{UNITS, parse_duration};
use crate::log::Warnings;
#[cfg(target_os = "linux")]
use crate::run::args::{ABOUT, Exec, Run};
use crate::store::Store;

/// Runs commands while holding a distributed lock, inspects locks, and checks stores
#[derive(Parser)]
#[command(version, after_help = format!("{UNITS}\n\n{EXIT_CODES}"))]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) action: Action,

    #[command(flatten)]
    pub(crate) store: Store,
}

const EXIT_CODES: &str = "\
Exit codes:
  0    the command succeeded, now or within `--once`; for `inspect`: the lock is held
  1    for `inspect` and `release`: the lock is not held, or not by this token; for `forget`: there is no record;
       for `check`: plain locks work, but something else fails
  64   invalid arguments
  69   the store cannot be used
  70   the lock was lost, or `--max-hold` was reached, before the command ended
  75   another holder has the lock, unless `--busy-exit-code` sets another code;
       for `release`: an open PostgreSQL transaction keeps the lock
  126  the command cannot be executed
  127  the command was not found
  `run` passes any other exit code of its command on, and 128 + n if signal n has ended it.";

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Run a command while holding a lock
    #[cfg(target_os = "linux")]
    #[command(long_about = ABOUT, after_help = format!("{UNITS}\n\n{EXIT_CODES}"))]
    Run(Run),

    /// Check that a store is fit to keep the locks of an application
    #[command(long_about = check::ABOUT, after_help = UNITS)]
    Check {
        /// The ttl of the application's locks; if it has several, the longest
        #[arg(long, value_parser = parse_duration, default_value = "30s")]
        ttl: Duration,

        /// Print one JSON object per row
        #[arg(long)]
        json: bool,
    },

    #[command(flatten)]
    WithStore(StoreAction),

    /// Print the SQL that creates or upgrades the schema `lock_runtime` in PostgreSQL
    Schema,

    /// Print a completion script for a shell
    Completions {
        /// The shell
        shell: Shell,
    },

    /// Write the manual pages
    Man {
        /// The folder to write them to
        #[arg(default_value = ".")]
        folder: PathBuf,
    },

    /// Become the command of `run`, as long as that process lives
    #[cfg(target_os = "linux")]
    #[command(hide = true)]
    Exec(Exec),

    /// Kill the processes of a `run`, when standard input ends
    #[cfg(target_os = "linux")]
    #[command(hide = true)]
    KillOrphans { run: u64 },
}

/// What to do with the locks of a store.
#[derive(Debug, Subcommand)]
pub(crate) enum StoreAction {
    /// List held locks
    ///
    /// With PostgreSQL, this creates or upgrades the schema `lock_runtime` if the user may do so, and then says so on
    /// standard error. Every other command that connects does the same.
    List {
        /// Only locks whose keys match, such as 'order:*'
        #[arg(default_value = "*")]
        pattern: String,

        /// Add how long ago each holder asked for its lock, the number of waiters, and whether the holder is connected;
        /// list the oldest first
        #[arg(short, long)]
        long: bool,

        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },

    /// List the records of `--once`, and for how much longer each is kept
    Records {
        /// Only records whose keys match, such as 'webhook:*'
        #[arg(default_value = "*")]
        pattern: String,

        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },

    /// Print each change of a holder, until interrupted
    #[command(after_help = UNITS)]
    Watch {
        /// Only locks whose keys match, such as 'order:*'
        #[arg(default_value = "*")]
        pattern: String,

        /// How often to list the locks; shorter holds may be missed
        #[arg(long, value_parser = parse_duration, default_value = "1s")]
        interval: Duration,

        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },

    /// Show the holders of a lock, its waiters, and the record of `--once`
    Inspect {
        /// The lock
        key: String,

        /// Add how long ago each holder and waiter asked for the lock, and whether it is connected
        #[arg(short, long)]
        long: bool,

        /// Add the result that `replay` has recorded, which is the application's data
        #[arg(long)]
        value: bool,

        /// Print a JSON object
        #[arg(long)]
        json: bool,
    },

    /// Take a lock away from its holder, which goes on until its next renewal unless it is dead
    #[command(group(ArgGroup::new("from").required(true)))]
    Release {
        /// The lock
        key: String,

        /// The token of the holder or of one member, as `inspect` shows it
        #[arg(long, group = "from")]
        token: Option<String>,

        /// Take the lock from any holder, or from all that share it; fails if another library holds the lock
        #[arg(long, group = "from")]
        force: bool,
    },

    /// Delete the record of `--once`, so that the work can run again
    Forget {
        /// The lock
        key: String,
    },
}

impl Action {
    /// Returns which warnings of the library this command prints.
    pub(crate) fn warnings(&self) -> Warnings {
        match self {
            #[cfg(target_os = "linux")]
            Self::Run(options) if options.quiet => Warnings::ExceptSetup,
            Self::Check { .. } => Warnings::EachOnce,
            _ => Warnings::All,
        }
    }
}

impl StoreAction {
    /// Returns whether the command is about one key, which a forgotten prefix would turn into another.
    pub(crate) fn has_key(&self) -> bool {
        matches!(self, Self::Inspect { .. } | Self::Release { .. } | Self::Forget { .. })
    }

    /// Returns whether the command changes nothing in the store.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(
            self,
            Self::List { .. } | Self::Records { .. } | Self::Watch { .. } | Self::Inspect { .. }
        )
    }
}
