//! [`Backlog`]: the background releases of a manager. They share a thread with the renewals, so only a bounded
//! number run at a time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

use super::release::ReleaseJob;
use crate::store::Store;
use crate::sync::lock;

/// How many first tries run at a time for one shard. Retries have places of their own, so that they delay no
/// first try.
const AT_ONCE: usize = 256;

#[derive(Debug)]
pub(crate) struct Backlog {
    state: Mutex<State>,
    retries: Semaphore,
    /// Notified when a queued release may be able to start.
    wake: Notify,
    emptied: Notify,
}

#[derive(Debug, Default)]
struct State {
    shards: BTreeMap<u64, Shard>,
    /// How many releases are queued, in flight, or waiting for a retry.
    pending: usize,
    /// How many of those came with a record.
    records: usize,
    /// How many releases have had a reply.
    confirmed: u64,
}

/// The first tries for one server, so that a silent server delays no other.
#[derive(Debug, Default)]
struct Shard {
    queued: VecDeque<ReleaseJob>,
    running: usize,
}

impl Backlog {
    pub(super) fn new() -> Self {
        let (state, wake, emptied) = Default::default();
        Self { state, retries: Semaphore::new(AT_ONCE), wake, emptied }
    }

    /// Adds a release. It goes first if a caller may wait for it.
    pub(super) fn add(&self, shard: u64, job: ReleaseJob) {
        let mut state = lock(&self.state);
        state.pending += 1;
        state.records += usize::from(job.record.is_some());
        let queued = &mut state.shards.entry(shard).or_default().queued;
        match job.first {
            Some(_) => queued.push_front(job),
            None => queued.push_back(job),
        }
        if queued.len() == 1 {
            self.wake.notify_one();
        }
    }

    /// How many releases are not done.
    pub(crate) fn pending(&self) -> usize {
        lock(&self.state).pending
    }

    /// How many of them came with a record.
    pub(crate) fn pending_records(&self) -> usize {
        lock(&self.state).records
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
        loop {
            for (shard, mut job) in self.take_startable() {
                let (pending, store) =
                    (Pending(Arc::clone(self), job.record.is_some()), Arc::clone(store));
                let first_try = FirstTry(Arc::clone(self), shard);
                tokio::spawn(async move {
                    let has_replied = job.attempt(&*store).await;
                    drop(first_try);
                    if has_replied || job.retry(&*store, &pending.0.retries).await {
                        lock(&pending.0.state).confirmed += 1;
                    }
                });
            }
            self.wake.notified().await;
        }
    }

    /// Takes the releases for which there is a place, each with its shard.
    fn take_startable(&self) -> Vec<(u64, ReleaseJob)> {
        let mut jobs = Vec::new();
        lock(&self.state).shards.retain(|&shard, Shard { queued, running }| {
            let count = queued.len().min(AT_ONCE - *running);
            jobs.extend(queued.drain(..count).map(|job| (shard, job)));
            *running += count;
            *running > 0
        });
        jobs
    }

    /// Ends the wait of callers for queued releases, when no thread is left to carry them out.
    pub(super) fn dismiss_callers(&self) {
        for shard in lock(&self.state).shards.values_mut() {
            shard.queued.iter_mut().for_each(|job| job.first = None);
        }
    }
}

/// Takes a place of a shard until it is dropped.
struct FirstTry(Arc<Backlog>, u64);

impl Drop for FirstTry {
    fn drop(&mut self) {
        lock(&self.0.state).shards.entry(self.1).and_modify(|shard| shard.running -= 1);
        self.0.wake.notify_one();
    }
}

/// Counts a release, and its record if it has one, as pending until it is dropped.
struct Pending(Arc<Backlog>, bool);

impl Drop for Pending {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.pending -= 1;
        state.records -= usize::from(self.1);
        if state.pending == 0 {
            self.0.emptied.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;
    use crate::store::memory::MemoryStore;
    use crate::store::{
        Acquired, BoxFuture, Claim, Holder, Owned, Release, Renewal, Report, StoreError,
    };
    use crate::{Key, LockManager};

    /// A store whose second shard never replies to a release.
    #[derive(Debug, Default)]
    struct HalfSilent(MemoryStore);

    type Reply<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

    impl Store for HalfSilent {
        fn name(&self) -> &str {
            self.0.name()
        }
        fn shard(&self, key: &Key) -> u64 {
            key.as_str().starts_with("silent").into()
        }
        fn acquire<'a>(&'a self, claim: &'a Claim) -> Reply<'a, Acquired> {
            self.0.acquire(claim)
        }
        fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
            self.0.renew(leases, report)
        }
        fn release<'a>(&'a self, release: &'a Release) -> Reply<'a, Owned> {
            if self.shard(&release.key) == 0 {
                self.0.release(release)
            } else {
                Box::pin(pending())
            }
        }
        fn holder<'a>(&'a self, key: &'a Key) -> Reply<'a, Option<Holder>> {
            self.0.holder(key)
        }
        fn keys<'a>(&'a self, prefix: &'a str) -> Reply<'a, Vec<Key>> {
            self.0.keys(prefix)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn releases_beside_a_silent_shard() {
        let locks = LockManager::builder().store(HalfSilent::default());
        for n in 0..AT_ONCE * 2 {
            drop(locks.lock(format!("silent:{n}")).await.unwrap());
        }
        drop(locks.lock("healthy").await.unwrap());
        assert!(locks.lock("healthy").wait(Duration::from_secs(1)).await.is_ok());
    }
}
