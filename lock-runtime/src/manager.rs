//! [`LockManager`]: one store, and everything that the requests for its locks share.
//!
//! A manager holds the store, the watchdog's thread, the counts for metrics, and a queue for each contended key. It has
//! little logic of its own. Its public methods stand with their subjects:
//!
//! | file | methods |
//! | --- | --- |
//! | `builder.rs` | `connect` and the other ways to create a manager. `url.rs` opens the store for it. |
//! | `request.rs` | `lock` and `lock_all` |
//! | `tasks/` | `job` and `lead` |
//! | [`installed`] | `install`, `scope` and `current`: how a locked function finds its manager |
//! | [`inspect`] | lookups and `force_release`, for operators |
//! | [`check`] | `check`, for a readiness probe |
//! | [`shutdown`] | `shutdown_within` and `stopping`, and the counts of what a shutdown waits for |
//!
//! [`turns`] is the queue inside the process, and [`duplicates`] lets the calls with `once` share a record.
//! [`try_budget`] decides whether a call with several keys tries them together, and [`hot`] lines up the calls
//! that pass a lock on to each other. [`jobs`] refuses a second job with the same key.

mod check;
pub(crate) mod duplicates;
pub(crate) mod hot;
pub(crate) mod inspect;
pub(crate) mod installed;
pub(crate) mod jobs;
pub(crate) mod shutdown;
mod try_budget;
mod turns;

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use contract::internal::{Clock, KeyExt as _, StoreErrorExt as _, Unfit, now, patience};
use contract::{Key, Store, StoreError};

use self::duplicates::Duplicates;
use self::hot::HotLines;
use self::jobs::Jobs;
use self::shutdown::Activity;
use self::try_budget::TryBudget;
use self::turns::Turns;
use crate::error::{LockError, Step};
use crate::lease::watchdog::Watchdog;
use crate::meter::{Meter, Stats};

/// Takes locks in one store, and keeps held locks alive.
///
/// Cheap to clone; all clones share the store's connections and one background thread. A manager
/// works from several Tokio runtimes, one after the other or concurrently. A forked child cannot use
/// the manager of its parent, and has to connect by itself.
///
/// The lookups, such as [`holder`](Self::holder) and [`list`](Self::list), are for admin pages and tools. Never use
/// them to decide whether to do the work, because their result may be outdated when it arrives.
///
/// ```
/// use lock_runtime::{LockError, LockManager};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// let manager = LockManager::connect("memory://").await?;
/// let guard = manager.lock("report:daily").await?;
/// assert!(manager.lock("report:daily").await.is_err());
/// guard.release().await
/// # }
/// ```
#[derive(Clone)]
pub struct LockManager(Arc<ManagerParts>);

struct ManagerParts {
    store: Arc<dyn Store>,
    watchdog: Watchdog,
    meter: Arc<Meter>,
    timeout: Duration,
    key_prefix: Box<str>,
    turns: Turns,
    hot_lines: HotLines,
    try_budget: TryBudget,
    duplicates: Duplicates,
    jobs: Jobs,
    activity: Activity,
}

impl LockManager {
    pub(crate) fn new(store: Arc<dyn Store>, timeout: Duration, key_prefix: Box<str>) -> Self {
        let parts = Arc::new_cyclic(|parts: &Weak<ManagerParts>| ManagerParts {
            meter: Arc::new(Meter::new(store.name())),
            watchdog: Watchdog::new(Arc::clone(&store), Clock::of_runtime()),
            // Without a queue in the store, requests of one process would only take votes from each other.
            turns: Turns::new(if store.has_queue() { store.max_waiters() } else { 1 }),
            store,
            timeout,
            key_prefix,
            hot_lines: HotLines::default(),
            try_budget: TryBudget::new(),
            duplicates: Duplicates::default(),
            jobs: Jobs::default(),
            activity: Activity::new(parts.as_ptr().addr()),
        });
        // Weak, because the manager owns its store.
        let weak = Arc::downgrade(&parts);
        let stop = move || weak.upgrade().into_iter().for_each(|parts| Self(parts).stop_at_once());
        parts.store.internals().on_crash(Box::new(stop));
        Self(parts)
    }

    /// Returns what this manager has done since it was created. The `metrics` feature has more detail.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let guard = locks.lock("report").await?;
    /// assert_eq!(locks.stats().held, 1);
    /// guard.release().await?;
    /// assert_eq!((locks.stats().held, locks.stats().granted), (0, 1));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.0.meter.stats()
    }

    /// Starts the manager's thread unless it is running.
    pub(crate) fn start(&self) -> Result<(), StoreError> {
        self.0.watchdog.start().map_err(|error| StoreError::Refused(error.into()))
    }

    /// Identifies the manager among all live ones.
    pub(crate) fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    /// Fails once the manager was shut down, except inside the body of one of its locks.
    pub(crate) fn check_open(&self) -> Result<(), LockError> {
        self.0.activity.check_open()
    }

    /// Fails in a forked child of the process that created the manager. A fork copies no threads, so the child's locks
    /// would never be renewed, and it would read replies from its parent's sockets.
    pub(crate) fn check_process(&self) -> Result<(), LockError> {
        if self.is_inherited() {
            return Err(LockError::not_configured(
                "the manager belongs to the process that this one was forked from; connect again after the fork",
            ));
        }
        Ok(())
    }

    /// Whether this is a forked child of the process that created the manager.
    pub(crate) fn is_inherited(&self) -> bool {
        self.0.watchdog.is_inherited()
    }

    /// The name of a lock in the store.
    pub(crate) fn prefixed(&self, key: Key) -> Key {
        key.with_prefix(&self.0.key_prefix)
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.0.store
    }

    pub(crate) fn store_name(&self) -> Arc<str> {
        Arc::clone(&self.0.meter.store)
    }

    /// The error of a request that the store did not carry out. After a timeout, it names the limit of the current
    /// caller, so call this inside that caller's [`patience::scope`].
    pub(crate) fn unavailable(
        &self,
        key: Option<Key>,
        step: Step,
        mut source: StoreError,
    ) -> LockError {
        if source.find_cause::<Unfit>().is_some() {
            return LockError::UnfitServer {
                store: self.store_name(),
                reason: source.to_string().into(),
            };
        }
        if source.is_timeout() {
            let limit =
                patience::refresh_allowance(self.store()).describe_limit(self.timeout(), now());
            source = source.with_time_limit(Some(limit));
        }
        LockError::Unavailable { key, step, store: self.store_name(), source }
    }

    pub(crate) fn turns(&self) -> &Turns {
        &self.0.turns
    }

    pub(crate) fn try_budget(&self) -> &TryBudget {
        &self.0.try_budget
    }

    pub(crate) fn duplicates(&self) -> &Duplicates {
        &self.0.duplicates
    }

    pub(crate) fn jobs(&self) -> &Jobs {
        &self.0.jobs
    }

    pub(crate) fn meter(&self) -> &Arc<Meter> {
        &self.0.meter
    }

    pub(crate) fn activity(&self) -> &Activity {
        &self.0.activity
    }

    pub(crate) fn watchdog(&self) -> &Watchdog {
        &self.0.watchdog
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.0.timeout
    }
}

impl fmt::Debug for LockManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockManager").field("store", &self.0.meter.store).finish_non_exhaustive()
    }
}
