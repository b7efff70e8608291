//! [`History`]: a check that work on the same subject does not overlap.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use crate::clock::now;
use crate::sync::lock;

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
pub struct History(Arc<Mutex<Record>>);

#[derive(Debug, Default)]
struct Record {
    begun: u64,
    /// Work that has not ended: its number, its subject and when it began.
    open: Vec<(u64, Box<str>, Instant)>,
    first_overlap: Option<String>,
}

impl History {
    /// Creates an empty history. Clones record into the same one.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the beginning of work on `subject`, such as the key of a lock. It ends when the returned value is
    /// dropped.
    pub fn begin(&self, subject: impl Into<Box<str>>) -> Work {
        let (subject, now) = (subject.into(), now());
        let mut record = lock(&self.0);
        let other = record.open.iter().find(|(_, other, _)| *other == subject);
        let overlap = other.map(|(_, _, since)| {
            let age = now - *since;
            format!("work on {subject:?} began {age:?} after other work on it, which had not ended")
        });
        record.first_overlap = record.first_overlap.take().or(overlap);
        record.begun += 1;
        let number = record.begun;
        record.open.push((number, subject, now));
        Work { history: self.clone(), number }
    }

    /// Checks that no two pieces of work on the same subject overlapped.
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
}

/// A piece of work, which ends when this is dropped.
#[derive(Debug)]
#[must_use = "the work ends when this is dropped"]
pub struct Work {
    history: History,
    number: u64,
}

impl Drop for Work {
    fn drop(&mut self) {
        lock(&self.history.0).open.retain(|(number, ..)| *number != self.number);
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
    #[should_panic(expected = "no work was recorded")]
    fn reports_a_history_without_work() {
        History::new().assert_exclusive();
    }
}
