//! [`Backlog`]: the background releases of a manager. They share a thread with the renewals, so only a bounded
//! number run at a time.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

use super::release::ReleaseJob;
use crate::store::Store;
use crate::sync::lock;

/// How many first tries run at a time. Retries have as many places of their own, so that they delay no first try.
const AT_ONCE: usize = 256;

#[derive(Debug)]
pub(crate) struct Backlog {
    state: Mutex<State>,
    first_tries: Arc<Semaphore>,
    retries: Semaphore,
    added: Notify,
    emptied: Notify,
}

#[derive(Debug, Default)]
struct State {
    queued: VecDeque<ReleaseJob>,
    /// How many releases are queued, in flight, or waiting for a retry.
    pending: usize,
    /// How many releases have had a reply.
    confirmed: u64,
}

impl Backlog {
    pub(super) fn new() -> Self {
        let (state, added, emptied) = Default::default();
        let (first_tries, retries) = (Arc::new(Semaphore::new(AT_ONCE)), Semaphore::new(AT_ONCE));
        Self { state, first_tries, retries, added, emptied }
    }

    /// Adds a release. It goes first if a caller may wait for it.
    pub(super) fn add(&self, job: ReleaseJob) {
        let mut state = lock(&self.state);
        state.pending += 1;
        match job.first {
            Some(_) => state.queued.push_front(job),
            None => state.queued.push_back(job),
        }
        if state.queued.len() == 1 {
            self.added.notify_one();
        }
    }

    /// How many releases are not done.
    pub(crate) fn pending(&self) -> usize {
        lock(&self.state).pending
    }

    /// Waits until all releases are done, or the store has confirmed none for `patience`.
    pub(crate) async fn drain(&self, patience: Duration) {
        loop {
            let before = lock(&self.state).confirmed;
            if timeout(patience, self.emptied()).await.is_ok()
                || lock(&self.state).confirmed == before
            {
                return;
            }
        }
    }

    /// Waits until all releases are done.
    pub(super) async fn emptied(&self) {
        loop {
            let emptied = self.emptied.notified();
            if self.pending() == 0 {
                return;
            }
            emptied.await;
        }
    }

    /// Carries out releases until the future is dropped.
    pub(super) async fn run(self: &Arc<Self>, store: &Arc<dyn Store>) {
        while let Ok(place) = Arc::clone(&self.first_tries).acquire_owned().await {
            let mut job = self.next().await;
            let (pending, store) = (Pending(Arc::clone(self)), Arc::clone(store));
            tokio::spawn(async move {
                let has_replied = job.attempt(&*store).await;
                drop(place);
                if has_replied || job.retry(&*store, &pending.0.retries).await {
                    lock(&pending.0.state).confirmed += 1;
                }
            });
        }
    }

    async fn next(&self) -> ReleaseJob {
        loop {
            {
                let queued = &mut lock(&self.state).queued;
                match queued.pop_front() {
                    Some(job) => return job,
                    None => queued.shrink_to(AT_ONCE),
                }
            }
            self.added.notified().await;
        }
    }

    /// Ends the wait of callers for queued releases, when no thread is left to carry them out.
    pub(super) fn dismiss_callers(&self) {
        lock(&self.state).queued.iter_mut().for_each(|job| job.first = None);
    }
}

/// Counts a release as pending until it is dropped.
struct Pending(Arc<Backlog>);

impl Drop for Pending {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.pending -= 1;
        if state.pending == 0 {
            self.0.emptied.notify_waiters();
        }
    }
}
