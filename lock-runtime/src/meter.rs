//! [`Meter`]: counts what happens to the locks of a manager.
//!
//! Every event is counted twice: in a few atomics, which [`Stats`] reads in every build, and through `facade` with
//! labels, for an exporter such as Prometheus. Without the feature `metrics`, `facade` is an empty stand-in, so that
//! the callers need no feature gates.

#[cfg(feature = "metrics")]
mod facade;
#[cfg(not(feature = "metrics"))]
#[path = "meter/no_facade.rs"]
mod facade;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use contract::Key;

use self::facade::Facade;
pub(crate) use self::facade::{Candidate, JobMeter};
use crate::error::{LockError, LossCause};

/// What a manager has done with its locks, as [`LockManager::stats`](crate::LockManager::stats) returns it.
///
/// ```
/// # use lock_runtime::{LockError, LockManager};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// let _guard = locks.lock("report").await?;
/// assert!(locks.lock("report").await.is_err());
///
/// let stats = locks.stats();
/// assert_eq!((stats.granted, stats.busy, stats.failed), (1, 1, 0));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Locks that are held now.
    pub held: u64,
    /// Requests that are under way now; most of them wait.
    pub waiting: u64,
    /// Requests that were granted.
    pub granted: u64,
    /// Requests that ended with [`LockError::Busy`].
    pub busy: u64,
    /// Requests that failed for another reason, such as an unreachable store.
    pub failed: u64,
    /// Locks that were lost.
    pub lost: u64,
    /// Requests that ended with [`LockError::Done`].
    pub done: u64,
    /// Requests with `hot` that got their lock from another request of this manager. They count as granted too.
    pub passed_on: u64,
}

#[derive(Debug, Default)]
struct Counts {
    held: AtomicU64,
    waiting: AtomicU64,
    granted: AtomicU64,
    busy: AtomicU64,
    failed: AtomicU64,
    lost: AtomicU64,
    done: AtomicU64,
    passed_on: AtomicU64,
}

/// The counts of one manager.
#[derive(Debug)]
pub(crate) struct Meter {
    /// The name of the manager's store.
    pub(crate) store: Arc<str>,
    counts: Counts,
    facade: Facade,
}

/// The template of a key, by which metrics are grouped.
type Template = Option<&'static str>;

impl Meter {
    /// The counts of a manager of the store with this name.
    pub(crate) fn new(store: &str) -> Self {
        Self { store: store.into(), counts: Counts::default(), facade: Facade::new(store) }
    }

    pub(crate) fn stats(&self) -> Stats {
        let Counts { held, waiting, granted, busy, failed, lost, done, passed_on } = &self.counts;
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        Stats {
            held: read(held),
            waiting: read(waiting),
            granted: read(granted),
            busy: read(busy),
            failed: read(failed),
            lost: read(lost),
            done: read(done),
            passed_on: read(passed_on),
        }
    }

    /// Counts a request as waiting until it ends or is dropped.
    pub(crate) fn request(&self, template: Template, started: Instant) -> Waiting<'_> {
        self.counts.waiting.fetch_add(1, Ordering::Relaxed);
        self.facade.requested(template);
        Waiting { meter: self, template, started, outcome: "dropped" }
    }

    /// Counts a lock as held until [`hold_ended`](Self::hold_ended).
    pub(crate) fn hold_began(&self, template: Template) {
        self.counts.held.fetch_add(1, Ordering::Relaxed);
        self.facade.hold_began(template);
    }

    /// Counts a lock as no longer held, whether it was released or lost.
    pub(crate) fn hold_ended(&self, template: Template, since: Instant) {
        self.counts.held.fetch_sub(1, Ordering::Relaxed);
        self.facade.hold_ended(template, since);
    }

    pub(crate) fn lost(&self, template: Template, cause: LossCause) {
        self.counts.lost.fetch_add(1, Ordering::Relaxed);
        self.facade.lost(template, cause);
    }

    /// `margin` is what was left of the lease when its renewal was confirmed; `None`: it failed.
    pub(crate) fn renewed(&self, template: Template, margin: Option<Duration>) {
        self.facade.renewed(template, margin);
    }

    /// Counts a `hot` request that has got its lock without asking the store.
    pub(crate) fn passed_on(&self, template: Template) {
        self.counts.passed_on.fetch_add(1, Ordering::Relaxed);
        self.facade.passed_on(template);
    }

    /// Counts an abandoned request, whose lock is released in the background.
    pub(crate) fn abandoned(&self, template: Template) {
        self.facade.abandoned(template);
    }

    /// Returns the metrics of a job, which are named by its template, or else by its key.
    pub(crate) fn job(&self, template: Template, key: &Key) -> JobMeter {
        self.facade.job(template, key)
    }

    /// Counts the manager as a candidate for a leader's lock, until the result is dropped.
    pub(crate) fn candidate(&self, template: &'static str) -> Candidate {
        self.facade.candidate(template)
    }
}

/// What has become of a scheduled time on this instance.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RunOutcome {
    Succeeded,
    Failed,
    Interrupted,
    Missed,
}

/// A request under way. It is counted when this is dropped, so that a cancelled request is counted too.
#[derive(Debug)]
pub(crate) struct Waiting<'a> {
    meter: &'a Meter,
    template: Template,
    started: Instant,
    outcome: &'static str,
}

impl Waiting<'_> {
    /// Counts the outcome of the request.
    pub(crate) fn end<T>(mut self, result: &Result<T, LockError>) {
        let counts = &self.meter.counts;
        let (count, outcome) = match result {
            Ok(_) => (&counts.granted, "granted"),
            Err(LockError::Busy { .. }) => (&counts.busy, "busy"),
            Err(LockError::Done { .. }) => (&counts.done, "done"),
            Err(LockError::Unavailable { .. }) => (&counts.failed, "unavailable"),
            Err(_) => (&counts.failed, "invalid"),
        };
        count.fetch_add(1, Ordering::Relaxed);
        self.outcome = outcome;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Self { meter, template, started, outcome } = *self;
        meter.counts.waiting.fetch_sub(1, Ordering::Relaxed);
        meter.facade.ended(template, outcome, started);
    }
}
