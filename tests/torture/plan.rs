//! What a workload does: which calls it makes, at what pace, and which of them compete.
//!
//! `workload.rs` carries a plan out, and `plans.rs` has the plan of each kind of drill.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::{Call, Key};

/// The calls of one manager.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The number of the manager in the history.
    pub(crate) client: usize,
    pub(crate) ttl: Duration,
    /// The length of a body, unless its call keeps the lock to the end.
    pub(crate) body: Duration,
    pub(crate) callers: Vec<Caller>,
}

/// A task that makes one kind of call again and again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Caller {
    pub(crate) call: Call,
    pub(crate) keys: Keys,
    pub(crate) pace: Pace,
    /// `None` waits forever. A kind of call that [does not wait](Call::waits) ignores this.
    pub(crate) wait: Option<Duration>,
    pub(crate) is_fenced: bool,
}

/// Which key a call takes, and so with which other calls it competes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Keys {
    /// A key that no other call uses.
    Own,
    /// One of these keys, at random. They have to be below [`FIXED_KEYS`].
    Among(Range<Key>),
    /// A new key for each tick: this number plus the number of the tick. Callers with the same number and the same
    /// [`Ticks`] compete, but their queue cannot grow from one tick to the next.
    PerTick(Key),
}

/// The keys below this are for [`Keys::Among`].
pub(crate) const FIXED_KEYS: Key = 1_000;

/// When the next call begins.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Pace {
    /// This long after the last call has returned. The first call has the same delay.
    After(Duration),
    /// The same with a random delay, which is at most this long.
    AfterUpTo(Duration),
    /// At the first tick after the last call has returned.
    NextTick(Ticks),
    /// At each tick, whether or not the earlier calls have returned, as the requests of a real service do.
    EachTick(Ticks),
}

/// The instants at which the host's clock is `offset` past a multiple of `period`. They are the same in all processes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Ticks {
    pub(crate) period: Duration,
    pub(crate) offset: Duration,
}

impl Ticks {
    /// Returns the number of the first tick after `now`, and the time until then.
    pub(crate) fn next(self, now: Duration) -> (usize, Duration) {
        let (time, period) = (now.saturating_sub(self.offset).as_nanos(), self.period.as_nanos());
        let number = (time / period + 1).try_into().expect("the uptime fits");
        let left = (period - time % period).try_into().expect("the period is short");
        (number, Duration::from_nanos(left))
    }
}

/// The argument of `worker.rs`, which gets it as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WorkerOptions {
    pub(crate) url: String,
    /// The folder of the history.
    pub(crate) dir: PathBuf,
    pub(crate) plan: Plan,
}
