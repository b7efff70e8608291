//! The command line of `lockctl run`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use humantime::format_duration;

use crate::duration::parse_duration;
use crate::exit::{BUSY, Usage};

/// The description of `lockctl run`.
pub(crate) const ABOUT: &str = "\
Run a command while holding a lock

For example: lockctl run --key nightly --wait 10s -- ./report.sh --all

The command runs without a shell, and finds LOCK_KEY, LOCK_TOKEN and LOCK_FENCE in its environment. With several \
keys, it finds LOCK_FENCE_1, LOCK_FENCE_2 and so on instead. Holders that share a lock have no fence.

SIGHUP, SIGINT, \
SIGQUIT, SIGTERM, SIGUSR1 and SIGUSR2 are passed on to it; in the foreground of a terminal, Ctrl-C reaches it \
directly. The lock is released when the command ends, even if it has left processes running in the background. After a \
signal that stops it, the lock is held until these have ended, too; they are killed after the grace.

If the lock cannot be kept, the command is stopped, with all that it has started.

If lockctl itself is killed, the command and the processes that it has started are killed too.";

const DEFAULT_TTL: Duration = Duration::from_secs(30);
/// The longest `max_hold` that the library allows.
const LONGEST_HOLD: Duration = Duration::from_secs(24 * 60 * 60);

/// The options of `lockctl run`.
#[derive(Debug, Args)]
pub(crate) struct Run {
    /// The lock; repeat it to hold several
    #[arg(long = "key", value_name = "KEY", required = true)]
    pub(crate) keys: Vec<String>,

    /// After the command has succeeded, skip it for this long, with exit code 0
    #[arg(long, value_name = "PERIOD", value_parser = parse_duration, conflicts_with_all = ["permits", "shared"])]
    pub(crate) once: Option<Duration>,

    /// How many holders may run at a time
    #[arg(long, default_value_t = 1)]
    pub(crate) permits: u32,

    /// Run alongside other shared holders, as a reader; a call without this option is a writer
    #[arg(long, conflicts_with = "permits")]
    pub(crate) shared: bool,

    /// How long the lock stays taken if this process dies [default: 30s]
    #[arg(long, value_parser = parse_duration)]
    ttl: Option<Duration>,

    /// How long to wait for the store and the lock: a duration, or `forever`
    #[arg(long, value_parser = parse_wait, default_value = "0s")]
    pub(crate) wait: Duration,

    /// The exit code if another holder has the lock
    #[arg(long, value_name = "CODE", default_value_t = BUSY)]
    pub(crate) busy_exit_code: u8,

    /// Print nothing if the command is skipped, and no warnings about how the store is set up. Errors and
    /// losses are still printed, and so is a key that holds the data of another program
    #[arg(long)]
    pub(crate) quiet: bool,

    /// Stop the command after this time: SIGTERM, and SIGKILL after the grace. At most 24h; near that limit, SIGTERM
    /// comes early, so that the grace fits in
    #[arg(long, value_parser = parse_duration)]
    max_hold: Option<Duration>,

    /// Keep the lock for at least this time, even if the command ends earlier. At most the ttl
    #[arg(long, value_parser = parse_duration)]
    pub(crate) min_hold: Option<Duration>,

    /// How long the command has between SIGTERM and SIGKILL, when the lock cannot be kept or after a signal. At
    /// most a fifth of the ttl [default: a sixth]
    #[arg(long, value_parser = parse_duration)]
    grace: Option<Duration>,

    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

impl Run {
    pub(crate) fn ttl(&self) -> Duration {
        self.ttl.unwrap_or(DEFAULT_TTL)
    }

    /// Fails if the ttl is too short for another option. It is not raised unasked, because that would also prolong the
    /// grace, and the time for which a crash keeps the lock.
    pub(crate) fn check_ttl(&self) -> Result<(), Usage> {
        let needs = [
            ("`--min-hold` is longer than", self.min_hold.unwrap_or_default()),
            // A healthy lease can be down to about a quarter of its ttl when it is renewed. With a longer grace, the
            // command would be stopped just before an ordinary renewal.
            ("`--grace` is longer than a fifth of", self.grace().saturating_mul(5)),
        ];
        let unmet = needs.into_iter().filter(|(_, needed)| *needed > self.ttl());
        let Some((problem, needed)) = unmet.max_by_key(|(_, needed)| *needed) else {
            return Ok(());
        };
        let needed = format_duration(needed).to_string().replace(' ', "");
        Err(Usage::new(match self.ttl {
            Some(_) => format!("{problem} the ttl; write `--ttl {needed}`"),
            None => format!("{problem} the default ttl of {DEFAULT_TTL:?}; add `--ttl {needed}`"),
        }))
    }

    /// Returns the time between SIGTERM and SIGKILL. The default stays below the fifth of the ttl
    /// that `run` allows.
    pub(crate) fn grace(&self) -> Duration {
        self.grace.unwrap_or(self.ttl() / 6)
    }

    /// Returns the time until SIGTERM. The library's `max_hold` is this plus the grace, and must not exceed 24 hours, so
    /// this is capped. A value above 24 hours is passed on unchanged, so that the library rejects it.
    pub(crate) fn max_hold(&self) -> Option<Duration> {
        let latest = LONGEST_HOLD.saturating_sub(self.grace());
        self.max_hold.map(|limit| if limit <= LONGEST_HOLD { limit.min(latest) } else { limit })
    }
}

/// The arguments of `lockctl exec`.
#[derive(Debug, Args)]
pub(crate) struct Exec {
    /// The process that runs the command
    pub(crate) parent: u32,

    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

fn parse_wait(text: &str) -> Result<Duration, String> {
    if text == "forever" {
        return Ok(Duration::MAX);
    }
    parse_duration(text)
        .map_err(|error| format!("{error}; `--wait` takes `forever`, or a duration such as `10s`"))
}
