//! [`Turns`]: the order of the requests of one process, for stores that have no queue, or only a short one.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{timeout, timeout_at};

use crate::clock::now;
use crate::key::Key;
use crate::sync::lock;

/// How long the requests whose turn it is may go without a poll before more are let in.
const MAX_PARKED: Duration = Duration::from_secs(2);

/// One fair queue for each lock that requests wait for. Without it, all requests of a process would compete
/// with each other for a lock that only one of them can get.
#[derive(Debug)]
pub(crate) struct Turns {
    queues: Mutex<HashMap<Key, Queue>>,
    /// How many requests for one lock have their turn at a time, unless some are not polled.
    width: usize,
}

#[derive(Debug)]
struct Queue {
    gate: Arc<Semaphore>,
    /// How many requests may have their turn at a time.
    width: usize,
    /// When a request was last polled in its turn.
    polled: Instant,
    /// How many requests wait for their turn, or have it.
    places: usize,
}

impl Queue {
    fn new(width: usize, places: usize) -> Self {
        Self { gate: Arc::new(Semaphore::new(width)), width, polled: now(), places }
    }

    /// Lets twice as many requests in if those whose turn it is are not polled. Returns when to check again.
    fn pass_parked(&mut self) -> Instant {
        if now() >= self.polled + MAX_PARKED {
            let more = self.width.min(self.places);
            self.gate.add_permits(more);
            (self.width, self.polled) = (self.width + more, now());
        }
        self.polled + MAX_PARKED
    }
}

/// The turn of a request, until this is dropped.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    _permit: OwnedSemaphorePermit,
    place: Place<'a>,
}

/// A request that waits for its turn, or has it.
#[derive(Debug)]
struct Place<'a> {
    turns: &'a Turns,
    key: &'a Key,
}

impl Turns {
    pub(crate) fn new(width: usize) -> Self {
        Self { queues: Mutex::default(), width: width.max(1) }
    }

    /// Whether a request needs a turn while this many are under way, itself included. Below the width, no request
    /// waits for a turn, so none can be overtaken.
    pub(crate) fn are_needed(&self, requests: u64) -> bool {
        requests >= self.width as u64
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
        let mut permit = pin!({
            let mut queues = lock(&self.queues);
            let queue = queues.entry(key.clone()).or_insert_with(|| Queue::new(self.width, 0));
            queue.places += 1;
            Arc::clone(&queue.gate).acquire_owned()
        });
        let place = Place { turns: self, key };
        while limit.is_none_or(|limit| now() < limit) {
            let check = place.change(Queue::pass_parked)?;
            let until = limit.map_or(check, |limit| limit.min(check));
            if let Ok(permit) = timeout_at(until.into(), permit.as_mut()).await {
                return Some(Turn { _permit: permit.ok()?, place });
            }
        }
        None
    }
}

impl Turn<'_> {
    /// Runs a request, and records meanwhile that it is polled.
    pub(crate) async fn run<F: Future>(&self, request: F) -> F::Output {
        let mut request = pin!(request);
        loop {
            self.place.change(|queue| queue.polled = now());
            if let Ok(output) = timeout(MAX_PARKED / 4, request.as_mut()).await {
                return output;
            }
        }
    }

    /// Ends the wait of all requests that are waiting for their turn now.
    pub(crate) fn dismiss_others(self) {
        self.place.change(|queue| {
            queue.gate.close();
            *queue = Queue::new(self.place.turns.width, queue.places);
        });
    }
}

impl Place<'_> {
    fn change<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> Option<T> {
        lock(&self.turns.queues).get_mut(self.key).map(change)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut queues = lock(&self.turns.queues);
        if let Some(queue) = queues.get_mut(self.key) {
            queue.places -= 1;
            if queue.places == 0 {
                queues.remove(self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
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
        let limit = || Some(now() + MAX_PARKED * 10);
        assert!(first.run(turns.wait(&key, limit())).await.is_none());
        assert!(turns.wait(&key, limit()).await.is_some());
    }

    #[tokio::test]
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
