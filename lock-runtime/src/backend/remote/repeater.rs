//! [`Repeater`]: repeats releases in the background, because their acquire may still run after them.

use std::mem;
use std::sync::{Arc, Mutex};

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::background::Throttle;
use crate::store::StoreError;
use crate::sync::lock;

/// The releases that one store repeats. When and how often it sends each of them is up to the store.
#[derive(Debug)]
pub(crate) struct Repeater<T> {
    store: String,
    /// The releases that [`run`](Self::run) has not begun yet, each with a permit of `capacity`.
    added: Mutex<Vec<(T, OwnedSemaphorePermit)>>,
    wake: Notify,
    capacity: Arc<Semaphore>,
    overflows: Throttle,
    failures: Throttle,
}

impl<T> Repeater<T> {
    /// `store` is the name for the log. `capacity` limits how many releases are being repeated, because a long outage
    /// would otherwise fill the memory. If a release does not fit, its lock may stay taken until it expires.
    pub(crate) fn new(store: &str, capacity: usize) -> Self {
        Self {
            store: store.to_owned(),
            added: Mutex::default(),
            wake: Notify::new(),
            capacity: Arc::new(Semaphore::new(capacity)),
            overflows: Throttle::default(),
            failures: Throttle::default(),
        }
    }

    /// Schedules the repetitions of a release, or logs that there is no room for it.
    pub(crate) fn add(&self, release: T) {
        let Ok(permit) = Arc::clone(&self.capacity).try_acquire_owned() else {
            return self.warn_of_overflow();
        };
        lock(&self.added).push((release, permit));
        self.wake.notify_one();
    }

    /// Calls `repeat` once for each release, and runs these futures side by side. Never returns.
    pub(crate) async fn run<F: Future<Output = ()>>(&self, repeat: impl Fn(T) -> F) {
        let repeat = &repeat;
        let begin = |(release, permit): (T, OwnedSemaphorePermit)| async move {
            repeat(release).await;
            drop(permit);
        };
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = self.wake.notified() => running.extend(mem::take(&mut *lock(&self.added)).into_iter().map(begin)),
                Some(()) = running.next() => {}
            }
        }
    }

    pub(crate) fn warn_of_overflow(&self) {
        if self.overflows.allows() {
            tracing::warn!(
                store = self.store,
                "a lock may be left behind, because too many releases have to be repeated"
            );
        }
    }

    pub(crate) fn warn_of_failure(&self, error: &StoreError) {
        if self.failures.allows() {
            tracing::warn!(
                store = self.store,
                %error,
                "a lock may be left behind, because a repeated release has failed"
            );
        }
    }
}
