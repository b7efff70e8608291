//! [`History`]: a check that work on the same subject does not overlap.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use contract::internal::{lock, now};

/// Records when work begins and ends, and finds work on the same subject that overlapped.
///
/// Record where the work is done, for example in the fake of a payment provider: the check then also covers
/// code that forgets to take the lock.
///
/// ```
/// use lock_runtime::testing::History;
///
/// let charges = History::new();
/// let charge = charges.begin("order:7"); // at the beginning of `charge` of the fake
/// drop(charge);
/// charges.assert_exclusive();
/// ```
#[derive(Debug, Clone, Default)]
pub struct History(Arc<Mutex<HistoryState>>);

#[derive(Debug, Default)]
struct HistoryState {
    begun: u64,
    open: Vec<Open>,
    by_subject: HashMap<Box<str>, Counts>,
    first_overlap: Option<String>,
}

/// Work that has not ended.
#[derive(Debug)]
struct Open {
    number: u64,
    subject: Box<str>,
    is_shared: bool,
    since: Instant,
}

#[derive(Debug, Default)]
struct Counts {
    begun: usize,
    most_at_once: usize,
}

impl History {
    /// Creates an empty history. Clones record into the same one.
    ///
    /// ```
    /// # use lock_runtime::testing::History;
    /// let charges = History::new();
    /// let in_the_fake = charges.clone();
    /// drop(in_the_fake.begin("order:7"));
    /// assert_eq!(charges.count("order:7"), 1);
    /// ```
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the beginning of work on `subject`, such as the key of a lock. It ends when the returned value is
    /// dropped.
    ///
    /// ```
    /// # use lock_runtime::testing::History;
    /// let charges = History::new();
    /// let _at_once = (charges.begin("order:7"), charges.begin("order:8"));
    /// charges.assert_exclusive(); // the subjects differ
    /// ```
    pub fn begin(&self, subject: impl Into<Box<str>>) -> Work {
        self.open(subject.into(), false)
    }

    /// Records the beginning of work that may overlap other shared work, as under `shared` or `permits`.
    ///
    /// ```
    /// # use lock_runtime::testing::History;
    /// let history = History::new();
    /// let readers = (history.begin_shared("prices"), history.begin_shared("prices"));
    /// drop(readers);
    /// let _writer = history.begin("prices");
    /// history.assert_exclusive();
    /// ```
    pub fn begin_shared(&self, subject: impl Into<Box<str>>) -> Work {
        self.open(subject.into(), true)
    }

    /// Returns how often work on `subject` has begun.
    ///
    /// ```
    /// # use lock_runtime::testing::History;
    /// let charges = History::new();
    /// drop(charges.begin("order:7"));
    /// assert_eq!((charges.count("order:7"), charges.count("order:8")), (1, 0));
    /// ```
    #[must_use]
    pub fn count(&self, subject: &str) -> usize {
        lock(&self.0).by_subject.get(subject).map_or(0, |counts| counts.begun)
    }

    /// Returns the greatest number of pieces of work on `subject` that ran at the same time.
    ///
    /// ```
    /// # use lock_runtime::testing::History;
    /// let exports = History::new();
    /// let running = (exports.begin_shared("export"), exports.begin_shared("export"));
    /// drop(running);
    /// let _third = exports.begin_shared("export");
    /// assert_eq!(exports.most_at_once("export"), 2); // as `permits = 2` allows
    /// ```
    #[must_use]
    pub fn most_at_once(&self, subject: &str) -> usize {
        lock(&self.0).by_subject.get(subject).map_or(0, |counts| counts.most_at_once)
    }

    /// Checks that no two pieces of work on the same subject overlapped, unless both were shared.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use lock_runtime::testing::History;
    /// # use lock_runtime::{LockError, LockManager, redis_lock};
    /// # use tokio::time::sleep;
    /// #[redis_lock(key = "order:7", ttl = "30s", wait = "5s")]
    /// async fn pay(charges: &History) -> Result<(), LockError> {
    ///     let _charge = charges.begin("order:7");
    ///     sleep(Duration::from_secs(1)).await;
    ///     Ok(())
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let charges = History::new();
    /// tokio::try_join!(locks.scope(pay(&charges)), locks.scope(pay(&charges)))?;
    /// charges.assert_exclusive(); // would panic without the attribute
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// If two did, and if there was no work at all, because the test has then shown nothing.
    #[track_caller]
    pub fn assert_exclusive(&self) {
        let record = lock(&self.0);
        assert!(record.begun > 0, "no work was recorded");
        if let Some(overlap) = &record.first_overlap {
            panic!("{overlap}");
        }
    }

    fn open(&self, subject: Box<str>, is_shared: bool) -> Work {
        let record = &mut *lock(&self.0);
        let since = now();
        let mut others = record.open.iter().filter(|other| other.subject == subject);
        let counts = record.by_subject.entry(subject.clone()).or_default();
        counts.begun += 1;
        counts.most_at_once = counts.most_at_once.max(others.clone().count() + 1);
        let overlap = others.find(|other| !(is_shared && other.is_shared)).map(|other| {
            let age = since - other.since;
            format!("work on {subject:?} began {age:?} after other work on it, which had not ended")
        });
        record.first_overlap = record.first_overlap.take().or(overlap);
        record.begun += 1;
        let number = record.begun;
        record.open.push(Open { number, subject, is_shared, since });
        Work { history: self.clone(), number }
    }
}

/// A piece of work, which ends when this is dropped.
///
/// ```
/// # use lock_runtime::testing::History;
/// let charges = History::new();
/// for _attempt in 0..2 {
///     let _work = charges.begin("order:7"); // with `let _`, the work would end at once
/// }
/// assert_eq!(charges.most_at_once("order:7"), 1);
/// ```
#[derive(Debug)]
#[must_use = "the work ends when this is dropped"]
pub struct Work {
    history: History,
    number: u64,
}

impl Drop for Work {
    fn drop(&mut self) {
        lock(&self.history.0).open.retain(|open| open.number != self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_work_on_different_subjects_and_in_turn() {
        let history = History::new();
        let (first, other) = (history.begin("a"), history.begin("b"));
        drop(first);
        drop((history.begin("a"), other));
        history.assert_exclusive();
    }

    #[test]
    #[should_panic(expected = "which had not ended")]
    fn reports_work_that_overlaps() {
        let history = History::new();
        drop((history.begin("a"), history.begin("a")));
        history.assert_exclusive();
    }

    #[test]
    fn accepts_and_counts_shared_work() {
        let history = History::new();
        drop((history.begin_shared("a"), history.begin("b"), history.begin_shared("a")));
        drop(history.begin("a"));
        history.assert_exclusive();
        assert_eq!((history.count("a"), history.most_at_once("a")), (3, 2));
    }

    #[test]
    #[should_panic(expected = "which had not ended")]
    fn reports_a_reader_beside_a_writer() {
        let history = History::new();
        drop((history.begin("a"), history.begin_shared("a")));
        history.assert_exclusive();
    }

    #[test]
    #[should_panic(expected = "no work was recorded")]
    fn reports_a_history_without_work() {
        History::new().assert_exclusive();
    }
}
