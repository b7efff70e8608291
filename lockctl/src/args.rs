//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Parser, Subcommand};
use clap_complete::Shell;
use humantime::parse_duration;

#[cfg(target_os = "linux")]
use crate::run::args::{ABOUT, Exec, Run};

/// Runs commands while holding a distributed lock, and inspects locks
#[derive(Debug, Parser)]
#[command(version, after_help = EXIT_CODES)]
pub(crate) struct Args {
    #[arg(long, env = "LOCK_URL", hide_env_values = true, global = true, help = URL)]
    pub(crate) url: Option<String>,

    #[command(subcommand)]
    pub(crate) action: Action,
}

const URL: &str = "The store, if LOCK_URL does not name it: redis://127.0.0.1, postgres://host/database, etcd://host, zookeeper://host and others";

const EXIT_CODES: &str = "\
Exit codes:
  0    the command succeeded; for `inspect`: the lock is held
  1    for `inspect` and `release`: the lock is not held, or not by this token
  64   invalid arguments
  69   the store cannot be used
  70   the lock was lost, or `--max-hold` was reached, before the command ended
  75   another holder has the lock
  126  the command cannot be executed
  127  the command was not found
  `run` passes any other exit code of its command on, and 128 + n if signal n has ended it.";

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    #[command(flatten)]
    WithStore(StoreAction),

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
}

/// What to do with the locks of a store.
#[derive(Debug, Subcommand)]
pub(crate) enum StoreAction {
    /// Run a command while holding a lock
    #[cfg(target_os = "linux")]
    #[command(long_about = ABOUT, after_help = EXIT_CODES)]
    Run(Run),

    /// List held locks
    List {
        /// Only locks whose keys match, such as 'order:*'
        #[arg(default_value = "*")]
        pattern: String,

        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },

    /// Print each change of a holder, until interrupted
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

    /// Show the holder of a lock, and the clients that wait for it
    Inspect {
        /// The lock
        key: String,

        /// Print a JSON object
        #[arg(long)]
        json: bool,
    },

    /// Take a lock away from its holder, which goes on until its next renewal unless it is dead
    #[command(group(ArgGroup::new("from").required(true)))]
    Release {
        /// The lock
        key: String,

        /// The token of the holder, as `inspect` shows it
        #[arg(long, group = "from")]
        token: Option<String>,

        /// Take the lock from any holder
        #[arg(long, group = "from")]
        force: bool,
    },
}

impl StoreAction {
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self, Self::List { .. } | Self::Watch { .. } | Self::Inspect { .. })
    }
}
