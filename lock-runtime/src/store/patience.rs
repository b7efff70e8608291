//! [`Patience`]: how long a caller waits for a reply that is late.
//!
//! A connection cannot tell a slow server from a silent one until the reply arrives. Whether that is worth waiting for
//! depends on the caller:
//!
//! | the caller | waits |
//! | --- | --- |
//! | a call with a `wait`, a job, `check` or `connect` | until its deadline, or until the store has not replied for the whole outage limit; a queued call gets [extra time](WAITER_GRACE_TIMEOUTS) |
//! | a renewal, a probe or a ping | until its connection is given up; the watchdog stops the holder when the lease ends |
//! | any other | for the server's limit, which is usually the timeout, so it needs no `Patience` |
//!
//! The value is local to the caller's task. Passing it as an argument would change the public trait `Store`.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::retry::OUTAGE_TIMEOUTS;

tokio::task_local! {
    static PATIENCE: Patience;
}

/// Longer than any connection is kept without a reply.
const UNLIMITED: Duration = Duration::from_secs(24 * 60 * 60);

/// The extra time, in timeouts, that a queued call waits for the reply to a poll.
///
/// With `down-after-milliseconds 5000`, as in the tutorial of Redis Sentinel, a failover begins just when the default
/// outage limit ends. Without the extra time, the whole queue would fail shortly before the store is back. Calls cannot
/// pile up, because a call gets this time only after the store has replied to it.
///
/// If the poll fails during the extra time, the outage limit counts from that failure.
const WAITER_GRACE_TIMEOUTS: u32 = 2;

/// The limits of one caller.
pub(crate) struct Patience {
    until: Option<Instant>,
    max_outage: Duration,
    /// When the current outage began; set by [`note_failure`]. Without it, each retry could wait for the whole outage
    /// limit again.
    failing_since: Cell<Option<Instant>>,
    /// The end of a queued call's extra time in the current silence; it may be in the past. Set by [`note_silence`], and
    /// cleared by [`note_reply`].
    grace_end: Cell<Option<Instant>>,
    /// The last server that has kept the caller waiting.
    server: RefCell<Option<Arc<dyn SlowServer>>>,
    /// The largest [`allowance`] in this outage. The server's allowance can drop with the first quick reply after a
    /// failover. If the caller's dropped too, its deadline could pass just when the store works again.
    allowance: Cell<Duration>,
    /// How much longer the caller waits for a reply because it is in a queue; see [`WAITER_GRACE_TIMEOUTS`].
    grace: Cell<Duration>,
}

/// A server whose reply times are measured.
pub(crate) trait SlowServer: Send + Sync {
    /// Returns how much longer a caller should wait for this server, given its recent delays.
    fn allowance(&self) -> Duration;
}

impl Patience {
    /// Waits until the end of a `wait`, if it has one, but not through an outage longer than `max_outage`.
    pub(crate) fn new(until: Option<Instant>, max_outage: Duration) -> Self {
        let (failing_since, grace_end, server, allowance, grace) = Default::default();
        Self { until, max_outage, failing_since, grace_end, server, allowance, grace }
    }

    /// Waits for as long as the connection is kept.
    pub(crate) fn unlimited() -> Self {
        Self::new(None, UNLIMITED)
    }

    /// Applies to all requests that `work` makes on its own task.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        PATIENCE.scope(self, work)
    }

    /// Raises the caller's allowance to that of its server, and returns it.
    fn update_allowance(&self) -> Duration {
        if let Some(server) = &*self.server.borrow() {
            self.allowance.set(self.allowance.get().max(server.allowance()));
        }
        self.allowance.get()
    }
}

/// Returns until when the current caller waits for a server that has been silent `since` then; `None` if it waits only
/// for the server's limit.
pub(crate) fn deadline(since: Instant) -> Option<Instant> {
    let deadline = PATIENCE.try_with(|patience| {
        let began = patience.failing_since.get().unwrap_or(since + patience.grace.get());
        let end = began + allowance() + patience.max_outage;
        patience.until.map_or(end, |until| until.min(end))
    });
    deadline.ok()
}

/// Records which server the caller is waiting for.
pub(crate) fn note_server(server: Arc<dyn SlowServer>) {
    let _ = PATIENCE.try_with(|patience| {
        patience.server.replace(Some(server));
        patience.update_allowance();
    });
}

/// Returns by how much the caller's outage limit is extended, because its server is slow. The retry policy adds this
/// too, or a call whose connection is replaced would have used up its limit with one late request.
pub(crate) fn allowance() -> Duration {
    PATIENCE.try_with(Patience::update_allowance).unwrap_or_default()
}

/// Records when the server fell silent. This is no outage yet, because the reply may only be late.
///
/// But if a queued call's poll then fails, its outage counts from the end of its [extra time](WAITER_GRACE_TIMEOUTS) at
/// the latest. Otherwise, a call that has waited for most of its limit would wait for the whole limit again when the
/// connection breaks, or when the server replies with an error.
///
/// For a call that is not queued, this does nothing: its outage counts from the start of the call, or from the store's
/// last `Again`. Setting `grace_end` would be wrong, because the reply to a lookup does not clear it. After one slow
/// lookup, the next failure would count as an outage that began during that lookup.
pub(crate) fn note_silence(since: Instant) {
    let _ = PATIENCE.try_with(|patience| {
        let grace = patience.grace.get();
        if !grace.is_zero() && patience.grace_end.get().is_none() {
            patience.grace_end.set(Some(since + grace));
        }
    });
}

/// Records that the caller's requests have failed `since` then, and returns when their outage began. If another failure
/// or [a silence](note_silence) came first, the outage began before `since`.
pub(crate) fn note_failure(since: Instant) -> Instant {
    let began = PATIENCE.try_with(|patience| {
        let earlier = [patience.failing_since.get(), patience.grace_end.get()];
        let began = earlier.into_iter().flatten().fold(since, Ord::min);
        patience.failing_since.set(Some(began));
        began
    });
    began.unwrap_or(since)
}

/// Records that the store has served the caller, which ends an outage.
pub(crate) fn note_reply() {
    let _ = PATIENCE.try_with(|patience| {
        patience.failing_since.set(None);
        patience.grace_end.set(None);
        patience.allowance.set(Duration::ZERO);
        patience.grace.set(Duration::ZERO);
    });
}

/// Like [`note_reply`], for a reply that leaves the caller waiting in a queue.
pub(crate) fn note_queued() {
    note_reply();
    let _ = PATIENCE.try_with(|patience| {
        patience.grace.set(patience.max_outage / OUTAGE_TIMEOUTS * WAITER_GRACE_TIMEOUTS);
    });
}
