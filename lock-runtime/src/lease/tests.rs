//! Leases on a made-up clock, with a store that behaves in unusual but valid ways.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use contract::{
    Acquired, Batching, BoxFuture, Claim, Holder, Key, Owned, Release, Renewal, Report, Store,
    StoreError,
};
use futures_util::FutureExt as _;
use tokio::time::sleep;

use crate::manager::LockManager;
use crate::store::memory::MemoryStore;

const SECOND: Duration = Duration::from_secs(1);

/// The store in memory, with a batching of its own. A release first wakes its own task, as after a quick reply.
#[derive(Debug, Default)]
struct OddStore {
    locks: Arc<MemoryStore>,
    batching: Batching,
}

impl Store for OddStore {
    fn name(&self) -> &'static str {
        "odd://"
    }

    fn batching(&self) -> Batching {
        self.batching
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>> {
        self.locks.acquire(claim)
    }

    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
        self.locks.renew(leases, report)
    }

    fn release<'a>(&'a self, release: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>> {
        let mut has_yielded = false;
        let reply = poll_fn(move |cx| {
            if mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        Box::pin(reply.then(|()| self.locks.release(release)))
    }

    fn holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>> {
        self.locks.holder(key)
    }

    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>> {
        self.locks.keys(prefix)
    }
}

#[tokio::test(start_paused = true)]
async fn renews_with_a_batching_of_zero() {
    for zeros in [(0, 10), (10, 0)] {
        let mut batching = Batching::default();
        (batching.size, batching.early) = zeros;
        let locks = LockManager::builder().store(OddStore { batching, ..OddStore::default() });
        let guard = locks.lock("a").ttl(SECOND).await.unwrap();
        sleep(SECOND * 5).await;
        guard.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn frees_many_keys_of_a_release_that_hangs() {
    let locks = LockManager::builder().store(OddStore::default());
    let guard = locks.lock_all((0..100).map(|key| key.to_string())).ttl(SECOND).await.unwrap();
    let mut release = Box::pin(guard.release());
    assert!(release.as_mut().now_or_never().is_none());
    sleep(SECOND * 11 / 10).await;
    assert_eq!(locks.list("").await.unwrap().len(), 0);
}

#[cfg(feature = "test-util")]
#[tokio::test(start_paused = true)]
async fn writes_the_record_if_a_view_notices_the_stall_first() {
    let store = crate::testing::TestStore::new();
    let guard = store.manager().lock("a").ttl(SECOND).once(SECOND * 60).await.unwrap();
    guard.mark_done();
    let write = guard.keep_while_polled(std::future::pending::<()>());
    assert!(write.now_or_never().is_none());
    sleep(SECOND * 9 / 10).await;
    // The first poll moves the clock. Awaiting the rest would let the watchdog run.
    let _ = tokio::time::advance(SECOND / 10).now_or_never();
    assert!(guard.lease().is_lost());
    sleep(SECOND / 10).await;
    store.assert_done("a");
    store.assert_free("a");
}
