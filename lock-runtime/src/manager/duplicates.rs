//! [`Duplicates`]: lets the calls that wait for the same work return together.
//!
//! A thousand calls with `once` may wait while the first one works. Each would then take the lock in turn, only to
//! find the record, and the last would return after thousands of round trips. So a call that finds a record passes it
//! to the other calls of its manager with that key, and they leave the queue.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use contract::internal::lock;
use contract::{Key, Record};
use tokio::sync::oneshot;

/// The calls with `once` that a manager has under way.
#[derive(Debug, Default)]
pub(crate) struct Duplicates {
    calls: Mutex<BTreeMap<CallId, oneshot::Sender<Record>>>,
    next_number: AtomicU64,
}

/// Sorts the calls that can share a record next to each other, in the order of their arrival.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct CallId {
    key: Key,
    /// A call without `replay` reads the record without its value, which is of no use to a call with `replay`.
    needs_value: bool,
    number: u64,
}

/// One of the calls, until this is dropped.
#[derive(Debug)]
pub(crate) struct Duplicate<'a> {
    all: &'a Duplicates,
    id: CallId,
}

impl Duplicates {
    /// Registers a call. The future is ready when another call has found the record.
    pub(crate) fn register(
        &self,
        key: &Key,
        needs_value: bool,
    ) -> (Duplicate<'_>, impl Future<Output = Record> + use<>) {
        let number = self.next_number.fetch_add(1, Ordering::SeqCst);
        let id = CallId { key: key.clone(), needs_value, number };
        let (sender, receiver) = oneshot::channel();
        lock(&self.calls).insert(id.clone(), sender);
        let found = async {
            match receiver.await {
                Ok(record) => record,
                // This call has found the record itself.
                Err(_) => pending().await,
            }
        };
        (Duplicate { all: self, id }, found)
    }
}

impl Duplicate<'_> {
    /// Awaits a read of the record, and shares what it finds.
    ///
    /// Only calls that began before the read get the record. A later call may have begun after a `forget`, and would
    /// return a cache entry that its caller has just invalidated.
    pub(crate) async fn share<E>(
        &self,
        read: impl Future<Output = Result<Option<Record>, E>>,
    ) -> Result<Option<Record>, E> {
        let first_later = self.all.next_number.load(Ordering::SeqCst);
        let Some(record) = read.await? else { return Ok(None) };
        let numbered = |number| CallId { number, ..self.id.clone() };
        let earlier: Vec<_> = {
            let mut calls = lock(&self.all.calls);
            // This call may hold the lock. If it were woken like the others, it would not await the release.
            calls.remove(&self.id);
            let ids = calls.range(numbered(0)..numbered(first_later)).map(|(id, _)| id.clone());
            ids.collect::<Vec<_>>().iter().filter_map(|id| calls.remove(id)).collect()
        };
        // After the mutex is unlocked, because waking a task runs the application's code.
        for call in earlier {
            let _ = call.send(record.clone());
        }
        Ok(Some(record))
    }
}

impl Drop for Duplicate<'_> {
    fn drop(&mut self) {
        // Dropping the sender may wake a task, so it has to outlive the mutex's guard.
        let _sender = lock(&self.all.calls).remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn shares_a_record_only_with_earlier_calls_of_its_kind() {
        let (all, key) = (Duplicates::default(), Key::from("k"));
        let (reader, own) = all.register(&key, false);
        let (earlier, with_value) = (all.register(&key, false), all.register(&key, true));
        let other_key = all.register(&"other".into(), false);
        let mut later = None;
        let read = async {
            later = Some(all.register(&key, false));
            Ok::<_, ()>(Some(Record::new(Duration::from_secs(1), None)))
        };
        assert!(reader.share(read).await.unwrap().is_some());

        assert!(own.now_or_never().is_none());
        let calls = [earlier, with_value, other_key, later.unwrap()];
        let has_record = calls.map(|(_call, found)| found.now_or_never().is_some());
        assert_eq!(has_record, [true, false, false, false]);
        assert!(lock(&all.calls).is_empty());
    }
}
