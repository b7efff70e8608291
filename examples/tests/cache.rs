//! The cache of the example `replay` on a bad day, with a database that the test controls.

#[path = "../replay/prices.rs"]
mod prices;

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use harness::{Server, eventually};
use lock_runtime::LockManager;
use lock_runtime::testing::TestStore;
use tokio::time::Instant;

use self::prices::Prices;
use self::services::{Error, Services};
use crate::support::LIMIT;

/// So long that no period ends during a test.
const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);
const SECOND: Duration = Duration::from_secs(1);

/// Stands in for the module of the example.
mod services {
    use std::sync::Arc;
    use std::sync::atomic::Ordering::SeqCst;
    use std::sync::atomic::{AtomicBool, AtomicU64};
    use std::time::Duration;

    pub(crate) type Error = &'static str;

    #[derive(Clone, Default)]
    pub(crate) struct Services {
        pub(super) latency: Duration,
        pub(super) cents: Arc<AtomicU64>,
        pub(super) queries: Arc<AtomicU64>,
        pub(super) is_down: Arc<AtomicBool>,
    }

    impl Services {
        pub(super) async fn load_price(&self, _item: u64) -> Result<u64, Error> {
            self.queries.fetch_add(1, SeqCst);
            let cents = self.cents.load(SeqCst);
            tokio::time::sleep(self.latency).await;
            if self.is_down.load(SeqCst) { Err("down") } else { Ok(cents) }
        }

        pub(super) async fn save_price(&self, _item: u64, cents: u64) -> Result<(), Error> {
            tokio::task::yield_now().await;
            self.cents.store(cents, SeqCst);
            Ok(())
        }
    }
}

/// Returns two instances whose query takes a second.
fn two_instances(store: &TestStore) -> ([Prices; 2], Services) {
    let services = Services { latency: SECOND, ..Services::default() };
    ([(); 2].map(|()| Prices::new(store.manager(), services.clone(), YEAR)), services)
}

/// Reads a price with 25 callers on each instance, and returns the result that all of them get.
async fn read(instances: &[Prices; 2]) -> Result<u64, Error> {
    let results = join_all(instances.iter().cycle().take(50).map(|it| it.get(7))).await;
    assert!(results.iter().all(|result| *result == results[0]), "{results:?}");
    results[0].clone().map_err(|error| *error)
}

#[tokio::test]
async fn sends_nothing_for_a_hit() {
    let (redis, services) = (Server::start().await, Services::default());
    let locks = LockManager::builder()
        .key_prefix("lock:")
        .allow_no_persistence(true)
        .connect(redis.url())
        .await
        .unwrap();
    let instances = [(); 2].map(|()| Prices::new(locks.clone(), services.clone(), YEAR));
    let log = redis.log().without_renewals();
    let requests = async || {
        log.settle().await;
        log.count(|entry| entry.args.iter().any(|it| it.contains("price:v1:7")))
    };
    assert_eq!(read(&instances).await, Ok(0));
    let for_the_miss = requests().await;

    assert_eq!(read(&instances).await, Ok(0));

    assert!(for_the_miss > 0);
    assert_eq!((requests().await, services.queries.load(SeqCst)), (for_the_miss, 1));
}

#[tokio::test]
async fn reads_each_change_at_once() {
    let (redis, services) = (Server::start().await, Services::default());
    let prices = Prices::new(
        LockManager::builder()
            .key_prefix("lock:")
            .allow_no_persistence(true)
            .connect(redis.url())
            .await
            .unwrap(),
        services,
        YEAR,
    );

    for cents in 1..=50 {
        prices.change(7, cents).await.unwrap();
        assert_eq!(prices.get(7).await, Ok(cents));
    }
}

#[tokio::test(start_paused = true)]
async fn runs_a_failing_query_once_on_each_instance() {
    let ((instances, services), began) = (two_instances(&TestStore::new()), Instant::now());
    services.is_down.store(true, SeqCst);
    assert_eq!(read(&instances).await, Err("down"));
    assert_eq!((services.queries.load(SeqCst), began.elapsed().as_secs()), (2, 2));

    services.is_down.store(false, SeqCst);
    assert_eq!(read(&instances).await, Ok(0));
    assert_eq!(services.queries.load(SeqCst), 3);
}

#[tokio::test(start_paused = true)]
async fn rebuilds_without_delay_while_the_store_is_down() {
    let (store, began) = (TestStore::new(), Instant::now());
    let (instances, services) = two_instances(&store);
    store.disconnect();
    assert_eq!(read(&instances).await, Ok(0));
    assert_eq!(read(&instances).await, Ok(0));
    assert_eq!((services.queries.load(SeqCst), began.elapsed().as_secs()), (2, 1));

    instances[0].change(7, 250).await.unwrap();
    assert_eq!(instances[0].get(7).await, Ok(250));
}

#[tokio::test]
async fn reads_while_redis_is_down() {
    let redis = Server::start().await;
    let locks = LockManager::builder()
        .key_prefix("lock:")
        .allow_no_persistence(true)
        .connect(redis.url())
        .await
        .unwrap();
    redis.kill();
    assert_eq!(Prices::new(locks, Services::default(), YEAR).get(7).await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn queries_once_on_each_instance_for_an_unusable_record() {
    for result in ["another type".to_owned(), "too large".repeat(30_000)] {
        let store = TestStore::new();
        let locks = store.manager();
        two_instances(&store).0[0].get(7).await.unwrap();
        let (key, _) = locks.records("price:").await.unwrap().remove(0);
        locks.forget(&key).await.unwrap();
        let guard = locks.lock(key).once(YEAR).replay().await.unwrap();
        guard.mark_done_with(&result);
        guard.release().await.unwrap();

        let (instances, services) = two_instances(&store);
        for _ in 0..2 {
            assert_eq!(read(&instances).await, Ok(0));
        }
        assert_eq!(services.queries.load(SeqCst), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn invalidates_its_own_entry_and_the_record() {
    let store = TestStore::new();
    let (instances, services) = two_instances(&store);
    read(&instances).await.unwrap();

    instances[0].change(7, 250).await.unwrap();

    let new_instance = Prices::new(store.manager(), services, YEAR);
    assert_eq!([new_instance.get(7).await, instances[0].get(7).await], [Ok(250), Ok(250)]);
    assert_eq!(instances[1].get(7).await, Ok(0));
}

#[tokio::test]
async fn serves_a_late_record_only_within_its_period() {
    let (locks, services) = (LockManager::in_memory(), Services::default());
    let prices = Prices::new(locks.clone(), services, SECOND * 5);
    prices.get(7).await.unwrap();
    let (key, _) = locks.records("price:").await.unwrap().remove(0);
    prices.change(7, 250).await.unwrap();
    // The record of the old price arrives after the change, and stays.
    locks.forget(&key).await.unwrap();
    let late = locks.lock(key).once(YEAR).replay().await.unwrap();
    late.mark_done_with(&0);
    late.release().await.unwrap();

    eventually("the new price is served", LIMIT, async || prices.get(7).await == Ok(250)).await;
}
