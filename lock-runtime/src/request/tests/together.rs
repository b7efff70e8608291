//! The try of several keys together, on a made-up clock, with a store that is one round trip away.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use contract::internal::StoreErrorExt as _;
use contract::{
    Acquired, BoxFuture, Claim, Holder, Owned, Release, Renewal, Report, Store, StoreError,
};

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(30);

/// A client of a [`TestStore`] whose acquires and releases are executed after half of a round trip.
#[derive(Debug, Clone)]
struct FarStore {
    store: TestStore,
    max_waiters: usize,
    ignores_releases: bool,
    acquires: Arc<AtomicUsize>,
    /// The next acquire of this key is executed, and then fails with this error.
    fault: Arc<Mutex<Option<(&'static str, StoreError)>>>,
    /// The keys that were held when an acquire that may wait arrived, for the first such acquire.
    held_at_first_wait: Arc<Mutex<Option<Vec<String>>>>,
}

impl FarStore {
    fn new(store: &TestStore) -> Self {
        let (acquires, fault, held_at_first_wait) = Default::default();
        let (store, max_waiters) = (store.peer(), usize::MAX);
        Self { store, max_waiters, ignores_releases: false, acquires, fault, held_at_first_wait }
    }

    fn manager(&self) -> LockManager {
        LockManager::builder().store(self.clone())
    }

    fn held_at_first_wait(&self) -> Vec<String> {
        self.held_at_first_wait.lock().unwrap().clone().expect("no acquire has waited")
    }

    async fn held(&self) -> Vec<String> {
        let mut held = Vec::new();
        for key in self.store.keys("").await.unwrap() {
            held.extend(self.store.holder(&key).await.unwrap().map(|_| key.as_str().to_owned()));
        }
        held.sort();
        held
    }
}

async fn far<T>(request: impl Future<Output = T>) -> T {
    sleep(ROUND_TRIP / 2).await;
    let reply = request.await;
    sleep(ROUND_TRIP / 2).await;
    reply
}

impl Store for FarStore {
    fn name(&self) -> &'static str {
        "far://"
    }

    fn max_waiters(&self) -> usize {
        self.max_waiters
    }

    fn has_groups(&self) -> bool {
        true
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>> {
        Box::pin(async move {
            self.acquires.fetch_add(1, Relaxed);
            if claim.wait_until.is_none_or(|until| until > Instant::now().into_std()) {
                let held = self.held().await;
                self.held_at_first_wait.lock().unwrap().get_or_insert(held);
            }
            let reply = far(self.store.acquire(claim)).await;
            let fault = self.fault.lock().unwrap().take_if(|(key, _)| *key == claim.key.as_str());
            fault.map_or(reply, |(_, error)| Err(error))
        })
    }

    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
        self.store.renew(leases, report)
    }

    fn release<'a>(&'a self, release: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>> {
        if self.ignores_releases {
            return Box::pin(pending());
        }
        Box::pin(far(self.store.release(release)))
    }

    fn holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>> {
        self.store.holder(key)
    }

    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>> {
        self.store.keys(prefix)
    }
}

/// Takes and releases keys, and returns how many round trips the acquire took.
async fn round_trips(request: LockRequest) -> u128 {
    let began = Instant::now();
    let guard = request.await.unwrap();
    let took = began.elapsed();
    assert!(guard.keys().is_sorted());
    guard.release().await.unwrap();
    took.as_millis() / ROUND_TRIP.as_millis()
}

#[tokio::test(start_paused = true)]
async fn takes_free_keys_in_one_round_trip_if_it_may_wait() {
    let locks = FarStore::new(&TestStore::new()).manager();
    let cart = || locks.lock_all((0..256).map(|key| key.to_string()));
    assert_eq!(round_trips(cart().wait(SECOND)).await, 1);
    assert_eq!(round_trips(cart().wait_forever().shared()).await, 1);
    assert_eq!(round_trips(cart().wait(SECOND).fenced()).await, 1);
    assert_eq!(round_trips(cart()).await, 256);
}

#[tokio::test(start_paused = true)]
async fn releases_later_keys_before_it_waits() {
    let store = TestStore::new();
    let far = FarStore::new(&store);
    let locks = far.manager();
    let request = locks.lock_all(["a", "b", "c", "d"]).min_hold(SECOND);
    let guard = behind_b(&store, request, || {}).await;
    assert_eq!(far.held_at_first_wait(), ["a", "b"]);
    assert_eq!(far.acquires.load(Relaxed), 4 + 3);
    let stats = locks.stats();
    assert_eq!((stats.granted, stats.held, stats.busy, stats.lost), (1, 4, 0, 0));
    guard.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn cleans_up_a_try_without_a_reply_before_it_waits() {
    let store = TestStore::new();
    let far = FarStore::new(&store);
    *far.fault.lock().unwrap() = Some(("c", StoreError::unknown("no reply")));
    let guard = behind_b(&store, far.manager().lock_all(["a", "b", "c"]), || {}).await;
    assert_eq!(far.held_at_first_wait(), ["a", "b"]);
    guard.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn fails_at_the_outage_limit_if_a_clean_up_is_stuck() {
    for keys in [&["a", "b"][..], &["b"]] {
        let far = FarStore { ignores_releases: true, ..FarStore::new(&TestStore::new()) };
        *far.fault.lock().unwrap() = Some(("b", StoreError::unknown("no reply")));
        let (locks, began) = (far.manager(), Instant::now());
        let call = locks.lock_all(keys.iter().copied()).wait_forever().into_future();
        let error = timeout(SECOND * 60, call).await.expect("the call hangs").unwrap_err();
        assert!(error.is_unavailable() && error.key() == Some(&"b".into()), "{error}");
        assert_eq!(began.elapsed().as_secs(), 5);
    }
}

#[tokio::test(start_paused = true)]
async fn fails_after_a_try_that_is_not_worth_a_retry() {
    for (error, wait) in [
        (StoreError::refused("no permission"), SECOND),
        (StoreError::unknown("no reply"), ROUND_TRIP),
    ] {
        let store = TestStore::new();
        let far = FarStore::new(&store);
        *far.fault.lock().unwrap() = Some(("b", error));
        let error = far.manager().lock_all(["a", "b", "c"]).wait(wait).await.unwrap_err();
        assert!(error.is_unavailable() && error.key() == Some(&"b".into()), "{error}");
        assert_eq!(far.acquires.load(Relaxed), 3);
        sleep(ROUND_TRIP * 2).await;
        store.assert_free("a");
        store.assert_free("c");
    }
}

#[tokio::test(start_paused = true)]
async fn outlasts_an_outage_during_the_tries() {
    let store = TestStore::new();
    store.disconnect();
    let recover = async {
        sleep(SECOND * 3).await;
        store.reconnect();
    };
    let (guard, ()) = tokio::join!(store.manager().lock_all(["a", "b"]).wait(SECOND * 9), recover);
    guard.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn leaves_no_key_of_a_call_that_ends_at_any_time() {
    // The steps fall before and after the execution of the tries, and of the release of `c`.
    for step in 0..6 {
        for is_dropped in [false, true] {
            let store = TestStore::new();
            let (far, _rival) = (FarStore::new(&store), store.manager().lock("b").await.unwrap());
            let locks = far.manager();
            let mut call = locks.lock_all(["a", "b", "c"]).ttl(SECOND).wait_forever().into_future();
            assert!(timeout(ROUND_TRIP / 4 + ROUND_TRIP / 2 * step, &mut call).await.is_err());
            let _hanging = (!is_dropped).then_some(call);
            sleep(if is_dropped { ROUND_TRIP * 2 } else { SECOND * 11 / 10 }).await;
            assert_eq!(far.held().await, ["b"], "step {step}, dropped: {is_dropped}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lets_no_try_pass_a_waiter_inside_the_process() {
    let store = TestStore::new();
    let locks = FarStore { max_waiters: 1, ..FarStore::new(&store) }.manager();
    // This call has the only turn for `b`, and has not reached the store yet.
    let mut first = locks.lock("b").wait_forever().into_future();
    assert!((&mut first).now_or_never().is_none());
    let mut cart = locks.lock_all(["a", "b"]).wait_forever().into_future();
    assert!(timeout(SECOND, &mut cart).await.is_err());
    store.assert_free("b");
    first.await.unwrap().release().await.unwrap();
    cart.await.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn goes_in_order_only_while_most_tries_miss() {
    let store = TestStore::new();
    let (far, rival) = (FarStore::new(&store), store.manager().lock("a").await.unwrap());
    let locks = far.manager();
    let cart = || locks.lock_all(["a", "b", "c"]).wait(SECOND);
    for _ in 0..100 {
        assert!(cart().await.unwrap_err().is_busy());
    }
    let tries = (far.acquires.load(Relaxed) - 100) / 3;
    assert!((1..=12).contains(&tries), "{tries} of 100 calls have tried");

    rival.release().await.unwrap();
    for _ in 0..32 {
        round_trips(cart()).await;
    }
    for _ in 0..10 {
        assert_eq!(round_trips(cart()).await, 1);
    }
}
