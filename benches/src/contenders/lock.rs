//! What every contender implements, and the settings that it gets.

use std::pin::Pin;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

/// The wait of each call, for contenders with a limit: longer than any scenario.
pub(super) const MAX_WAIT: Duration = Duration::from_mins(10);

/// The future that runs while the lock is held.
pub(crate) type Body = Pin<Box<dyn Future<Output = ()> + Send>>;

/// One locked call.
pub(crate) type Call<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

/// A connected contender.
///
/// Every contender, the lock by hand included, pays for the same indirection: one boxed body, one
/// boxed call and one virtual call.
pub(crate) trait Lock: Send + Sync {
    /// Takes the lock `key`, runs `body`, and returns when the release of the lock is confirmed.
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a>;

    /// Waits for releases that `run` has left to the background. If the process ended before them, the next measurement
    /// would have to wait until their locks expire.
    fn finish(&self) -> Call<'_> {
        Box::pin(async { Ok(()) })
    }
}

/// The settings of a lock; everything else is left at the contender's defaults.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) ttl: Duration,
    /// Whether bodies outlast the ttl, for contenders that do not renew by default.
    pub(crate) renewed: bool,
    /// How long a call waits for a busy lock; only for this project.
    pub(crate) wait: Duration,
    /// Only for contenders that poll.
    pub(crate) retry: Retry,
}

/// The pause between two tries for a held lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Retry {
    Default,
    Short,
}

impl Retry {
    /// Returns the interval to set, if any. The short one is the least that Tokio's timers can do, which gives a lock
    /// that polls its best possible hand-over.
    pub(super) fn interval(self) -> Option<Duration> {
        (self == Self::Short).then_some(Duration::from_millis(1))
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self { ttl: Duration::from_secs(30), renewed: false, wait: MAX_WAIT, retry: Retry::Default }
    }
}

/// Returns a random token for a lock by hand.
pub(crate) fn token() -> Result<String> {
    let mut bits = [0; 16];
    getrandom::fill(&mut bits)?;
    Ok(format!("{:032x}", u128::from_be_bytes(bits)))
}
