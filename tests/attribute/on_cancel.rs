//! `on_cancel = "finish"`: a body that outlives its caller.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, LossCause, redis_lock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

type Charges = Arc<AtomicU32>;

/// Charges at once, and returns the number of the charge ten seconds later.
#[redis_lock(key = "pay:<id>", ttl = "30s", wait = "1m", once = "1d", replay, on_cancel = "finish")]
async fn pay(charges: Charges, id: u64) -> Result<u32, LockError> {
    let number = charges.fetch_add(1, Ordering::Relaxed) + 1;
    sleep(SECOND * 10).await;
    Ok(number)
}

/// Drops a call after a second.
async fn hang_up(locks: &LockManager, call: impl Future) {
    assert!(timeout(SECOND, locks.scope(call)).await.is_err(), "the call has ended by itself");
}

#[tokio::test(start_paused = true)]
async fn records_and_releases_after_the_caller_is_dropped() {
    let (locks, charges) = (LockManager::in_memory(), Charges::default());
    hang_up(&locks, pay(charges.clone(), 7)).await;
    assert!(locks.holder("pay:7").await.unwrap().is_some());
    assert_eq!(locks.scope(pay(charges.clone(), 7)).await.unwrap(), 1);
    assert_eq!(charges.load(Ordering::Relaxed), 1);
    assert_eq!(locks.holder("pay:7").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn runs_no_call_that_is_dropped_before_the_grant() {
    let (locks, charges) = (LockManager::in_memory(), Charges::default());
    let other = locks.lock("pay:7").await.unwrap();
    hang_up(&locks, pay(charges.clone(), 7)).await;
    other.release().await.unwrap();
    sleep(SECOND * 60).await;
    assert_eq!(charges.load(Ordering::Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn keeps_a_parameter_that_the_body_never_names() {
    #[redis_lock(keys = ["a", "b"], ttl = "30s", on_cancel = "finish")]
    async fn export(_permit: OwnedSemaphorePermit) -> Result<(), LockError> {
        sleep(SECOND * 10).await;
        Ok(())
    }

    let (locks, limit) = (LockManager::in_memory(), Arc::new(Semaphore::new(1)));
    hang_up(&locks, export(limit.clone().try_acquire_owned().unwrap())).await;
    assert_eq!(limit.available_permits(), 0);
    sleep(SECOND * 10).await;
    assert_eq!(limit.available_permits(), 1);
}

#[tokio::test(start_paused = true)]
async fn lends_parameters_to_the_arguments_of_the_attribute() {
    struct Shop {
        locks: LockManager,
        id: usize,
    }
    impl Shop {
        #[redis_lock(
            key = "order:<id>", ttl = "30s", max_hold = "5s", on_cancel = "finish",
            manager = self.locks, lease = held, or_else = |_| fallback.len(),
        )]
        async fn pay(
            &self,
            id: &str,
            fallback: &str,
            other: Shop,
            name: &'static str,
            count: fn(&str) -> usize,
        ) -> usize {
            assert_eq!(held.key().as_str(), "order:7");
            sleep(SECOND * u32::try_from(other.id).unwrap()).await;
            count(name)
        }
    }

    let shop = |id| Shop { locks: LockManager::in_memory(), id };
    assert_eq!(shop(0).pay("7", "stopped", shop(1), "paid", str::len).await, 4);
    assert_eq!(shop(0).pay("7", "stopped", shop(9), "paid", str::len).await, 7);
}

#[tokio::test(start_paused = true)]
async fn finishes_a_method_of_an_async_trait() {
    #[async_trait::async_trait]
    trait Pay {
        async fn pay(self: Arc<Self>, id: u64) -> Result<u64, LockError>;
    }
    #[async_trait::async_trait]
    impl Pay for AtomicU32 {
        #[redis_lock(key = "order:<id>", ttl = "30s", wait = "5s", hot, on_cancel = "finish")]
        async fn pay(self: Arc<Self>, id: u64) -> Result<u64, LockError> {
            sleep(SECOND * 2).await;
            self.fetch_add(1, Ordering::Relaxed);
            Ok(id)
        }
    }

    let (locks, charges) = (LockManager::in_memory(), Charges::default());
    hang_up(&locks, charges.clone().pay(7)).await;
    assert_eq!(locks.scope(charges.clone().pay(7)).await.unwrap(), 7);
    assert_eq!(charges.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn covers_the_locks_inside_it() {
    #[redis_lock(key = "inner", ttl = "30s", once = "1d", done = Ok(()), on_cancel = "stop")]
    #[redis_lock(key = "outer", ttl = "30s", on_cancel = "finish")]
    async fn stacked() -> Result<(), LockError> {
        sleep(SECOND * 2).await;
        let again = LockManager::current()?.lock("outer").await.unwrap_err();
        assert!(matches!(again, LockError::AlreadyHeld { .. }), "{again}");
        Ok(())
    }

    let locks = LockManager::in_memory();
    hang_up(&locks, stacked()).await;
    locks.shutdown_within(SECOND * 9).await;
    assert_eq!((locks.stats().granted, locks.stats().held, locks.stats().lost), (2, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn passes_a_loss_and_a_panic_on_to_the_caller() {
    #[redis_lock(key = "k", ttl = "30s", wait = "1m", on_cancel = "finish")]
    async fn work(panics: bool) -> Result<(), LockError> {
        assert!(!panics, "boom");
        pending().await
    }

    let store = TestStore::new();
    let locks = store.manager();
    let panic = tokio::spawn(locks.scope(work(true))).await.unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"boom"));

    let call = tokio::spawn(locks.scope(work(false)));
    sleep(SECOND).await;
    store.disconnect();
    let lost = call.await.unwrap().unwrap_err();
    assert!(matches!(lost, LockError::Lost { cause: LossCause::Expired, .. }), "{lost}");
}

#[test]
fn fails_without_a_runtime() {
    #[redis_lock(key = "k", ttl = "30s", on_cancel = "finish")]
    async fn work() -> Result<(), LockError> {
        Ok(())
    }

    let error = harness::without_runtime(LockManager::in_memory().scope(work())).unwrap_err();
    assert!(error.to_string().contains("needs a Tokio runtime"), "{error}");
}

#[tokio::test]
async fn accepts_a_borrow_in_a_formatted_key_and_an_owned_closure() {
    #[redis_lock(key = format!("pay:{id}"), ttl = "30s", on_cancel = "finish")]
    async fn pay(
        id: &str,
        measure: Box<dyn for<'a> Fn(&'a str) -> usize + Send>,
    ) -> Result<usize, LockError> {
        Ok(measure("paid"))
    }

    assert_eq!(LockManager::in_memory().scope(pay("7", Box::new(str::len))).await.unwrap(), 4);
}
