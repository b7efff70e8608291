//! [`Turns`]: a queue inside the process, in front of the store's own.
//!
//! If 10,000 tasks want one key, only one of them can get it, but all of them would load the store. With Redlock, which
//! has no queue, they would split its votes. In PostgreSQL, etcd and ZooKeeper, a long queue makes each hand-over
//! slower. So only a few requests for a key go to the store at a time: they *have their turn*. The others wait here, in
//! order of arrival, at a fair semaphore. [`Store::max_waiters`](crate::store::Store::max_waiters) says how many.
//!
//! A turn belongs to a future, and an application may keep a future without ever polling it again. Its position in
//! the store expires, but its turn would block the key for the whole process. So requests record that they are polled,
//! and when none of those with a turn has been for two seconds, the waiting ones add more turns.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::Key;
use contract::internal::{OnDrop, lock, noting_polls, now};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout_at;

/// How long the requests whose turn it is may go without a poll before more are let in.
const MAX_UNPOLLED: Duration = Duration::from_secs(2);

/// One fair queue for each key that requests of this manager wait for.
#[derive(Debug)]
pub(crate) struct Turns {
    queues: Mutex<HashMap<Key, KeyQueue>>,
    /// How many requests for one lock have their turn at a time, unless some are not polled.
    width: usize,
    /// How many requests the manager has under way, for all keys together.
    under_way: AtomicUsize,
}

#[derive(Debug)]
struct KeyQueue {
    semaphore: Arc<Semaphore>,
    /// How many requests may have their turn at a time.
    width: usize,
    /// When a request was last polled in its turn.
    polled: Instant,
    /// How many requests wait for their turn, or have it.
    requests: usize,
}

impl KeyQueue {
    fn new(width: usize, requests: usize) -> Self {
        Self { semaphore: Arc::new(Semaphore::new(width)), width, polled: now(), requests }
    }

    /// Doubles the number of turns if no request with a turn is being polled, and returns when to check again. The next
    /// requests may be unpolled too, and doubling gets past a thousand of them in ten steps.
    fn widen_if_unpolled(&mut self) -> Instant {
        if now() >= self.polled + MAX_UNPOLLED {
            let more = self.width.min(self.requests);
            self.semaphore.add_permits(more);
            (self.width, self.polled) = (self.width + more, now());
        }
        self.polled + MAX_UNPOLLED
    }
}

/// The turn of a request, until this is dropped.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    _permit: OwnedSemaphorePermit,
    registration: Registration<'a>,
}

/// Keeps the queue of a key alive while a request waits for its turn, or has it. The last one removes the queue, or the
/// map would grow with every key that was ever contended.
#[derive(Debug)]
struct Registration<'a> {
    turns: &'a Turns,
    key: &'a Key,
}

impl Turns {
    pub(crate) fn new(width: usize) -> Self {
        Self { queues: Mutex::default(), width: width.max(1), under_way: AtomicUsize::new(0) }
    }

    /// Counts a request for [`are_needed`](Self::are_needed), until the returned guard is dropped.
    pub(crate) fn count_request(&self) -> OnDrop<impl FnMut()> {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        OnDrop(|| _ = self.under_way.fetch_sub(1, Ordering::Relaxed))
    }

    /// Whether a request needs a turn. While the manager has fewer requests under way than one key has turns, none can
    /// be waiting for a turn. A new request then overtakes none, and saves the map and its mutex.
    pub(crate) fn are_needed(&self) -> bool {
        self.under_way.load(Ordering::Relaxed) >= self.width
    }

    /// Waits for the turn of a request; `None` at `limit`, or if the request was dismissed.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(crate) async fn wait<'a>(
        &'a self,
        key: &'a Key,
        limit: Option<Instant>,
    ) -> Option<Turn<'a>> {
        let (semaphore, registration) = self.register(key);
        let mut permit = pin!(semaphore.acquire_owned());
        while limit.is_none_or(|limit| now() < limit) {
            let check = registration.change(KeyQueue::widen_if_unpolled)?;
            let until = limit.map_or(check, |limit| limit.min(check));
            if let Ok(permit) = timeout_at(until.into(), permit.as_mut()).await {
                return Some(Turn { _permit: permit.ok()?, registration });
            }
        }
        None
    }

    /// Takes a turn if one is free now, which is never the case while other requests wait for one.
    pub(crate) fn try_take<'a>(&'a self, key: &'a Key) -> Option<Turn<'a>> {
        let (semaphore, registration) = self.register(key);
        Some(Turn { _permit: semaphore.try_acquire_owned().ok()?, registration })
    }

    fn register<'a>(&'a self, key: &'a Key) -> (Arc<Semaphore>, Registration<'a>) {
        let mut queues = lock(&self.queues);
        let queue = queues.entry(key.clone()).or_insert_with(|| KeyQueue::new(self.width, 0));
        queue.requests += 1;
        (Arc::clone(&queue.semaphore), Registration { turns: self, key })
    }
}

impl Turn<'_> {
    /// Runs a request, and records meanwhile that it is polled.
    pub(crate) async fn run<F: Future>(&self, request: F) -> F::Output {
        let note_poll = || _ = self.registration.change(|queue| queue.polled = now());
        noting_polls(MAX_UNPOLLED / 4, note_poll, request).await
    }

    /// Ends the wait of all requests that are waiting for their turn now. Later requests get a new semaphore.
    pub(crate) fn dismiss_others(self) {
        self.registration.change(|queue| {
            queue.semaphore.close();
            *queue = KeyQueue::new(self.registration.turns.width, queue.requests);
        });
    }
}

impl Registration<'_> {
    fn change<T>(&self, change: impl FnOnce(&mut KeyQueue) -> T) -> Option<T> {
        lock(&self.turns.queues).get_mut(self.key).map(change)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut queues = lock(&self.turns.queues);
        if let Some(queue) = queues.get_mut(self.key) {
            queue.requests -= 1;
            if queue.requests == 0 {
                queues.remove(self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn gives_turns_in_order_and_forgets_them() {
        let (turns, key) = (Turns::new(1), Key::from("k"));
        let soon = || Some(now() + Duration::from_secs(1));
        let first = turns.wait(&key, soon()).await;
        assert!(first.is_some());
        assert!(turns.wait(&key, soon()).await.is_none());
        assert!(turns.wait(&Key::from("other"), soon()).await.is_some());
        let (second, ()) = tokio::join!(turns.wait(&key, soon()), async { drop(first) });
        drop(second.unwrap());
        assert!(lock(&turns.queues).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn passes_a_turn_only_if_it_is_not_polled() {
        let (turns, key) = (Turns::new(1), Key::from("k"));
        let first = turns.wait(&key, None).await.unwrap();
        let limit = || Some(now() + MAX_UNPOLLED * 10);
        assert!(first.run(turns.wait(&key, limit())).await.is_none());
        assert!(turns.wait(&key, limit()).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn forgets_a_request_dropped_at_its_turn() {
        let (turns, key) = (Turns::new(1), Key::from("k"));
        let soon = Some(now() + Duration::from_secs(1));
        let first = turns.wait(&key, soon).await;
        let mut second = Box::pin(turns.wait(&key, soon));
        assert!(timeout(Duration::ZERO, second.as_mut()).await.is_err());
        drop(first);
        drop(second);
        assert!(lock(&turns.queues).is_empty());
    }
}
