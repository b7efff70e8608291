//! `on_cancel = "finish"` under other locks: the body keeps them until it has ended.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, stream};
use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, LossCause, redis_lock};
use tokio::time::{Instant, advance, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
/// Longer than the ttl of the outer locks, so that they have to be renewed.
const WORK: Duration = Duration::from_secs(100);

/// A store, and what the bodies have done.
#[derive(Clone)]
struct Shop {
    store: TestStore,
    locks: LockManager,
    events: Arc<Mutex<Vec<&'static str>>>,
}

impl Shop {
    fn new() -> Self {
        let store = TestStore::new();
        Self { locks: store.manager(), store, events: Arc::default() }
    }

    fn events(&self) -> Vec<&'static str> {
        self.events.lock().unwrap().clone()
    }

    async fn work(&self) -> Result<(), LockError> {
        struct Unfinished<'a>(&'a Shop);
        impl Drop for Unfinished<'_> {
            fn drop(&mut self) {
                self.0.events.lock().unwrap().push("stopped");
            }
        }

        let unfinished = Unfinished(self);
        sleep(WORK).await;
        std::mem::forget(unfinished);
        self.events.lock().unwrap().push("finished");
        Ok(())
    }

    #[redis_lock(key = "charge", ttl = "30s", once = "1d", done = Ok(()), on_cancel = "finish", manager = self.locks)]
    async fn charge(self) -> Result<(), LockError> {
        self.work().await
    }

    #[redis_lock(key = "token", ttl = "30s", on_loss = "finish", on_cancel = "finish", manager = self.locks)]
    async fn refresh(self) -> Result<(), LockError> {
        self.work().await
    }

    /// Begins a charge, and stops waiting for it after a second.
    async fn begin_charge(&self) {
        timeout(SECOND, self.clone().charge()).await.expect_err("the body has ended");
    }

    /// Checks that `key` stays locked until a charge that has just begun is recorded, and no longer.
    async fn assert_kept_for_charge(&self, store: &TestStore, key: &str) {
        sleep(WORK.saturating_sub(SECOND * 5)).await;
        store.assert_locked(key);
        assert_eq!(self.events(), [""; 0]);
        sleep(SECOND * 6).await;
        assert_eq!(self.events(), ["finished"]);
        self.store.assert_done("charge");
        store.assert_free(key);
    }
}

#[tokio::test(start_paused = true)]
async fn releases_as_usual_after_a_body_that_was_awaited() {
    let shop = Shop::new();
    let guard = shop.locks.lock("order").await.unwrap();
    guard.run(shop.clone().charge()).await.unwrap().unwrap();
    guard.release().await.unwrap();
    shop.store.assert_free("order");
    shop.store.assert_done("charge");
}

#[tokio::test(start_paused = true)]
async fn keeps_the_lock_of_a_function_that_is_dropped() {
    #[redis_lock(key = "order", ttl = "30s", manager = shop.locks)]
    async fn fulfil(shop: &Shop) -> Result<(), LockError> {
        shop.clone().charge().await
    }

    let shop = Shop::new();
    timeout(SECOND, fulfil(&shop)).await.unwrap_err();
    shop.assert_kept_for_charge(&shop.store, "order").await;
}

#[tokio::test(start_paused = true)]
async fn keeps_each_kind_of_lock_without_delaying_its_release() {
    for kind in ["plain", "hot", "permits", "shared", "min_hold", "keys", "other manager"] {
        let (shop, other) = (Shop::new(), TestStore::new());
        let request = shop.locks.lock("order");
        let (request, store) = match kind {
            "hot" => (request.wait(SECOND).hot(), &shop.store),
            "permits" => (request.permits(2), &shop.store),
            "shared" => (request.shared(), &shop.store),
            "min_hold" => (request.min_hold(SECOND * 10), &shop.store),
            "keys" => (shop.locks.lock_all(["account", "order"]), &shop.store),
            "other manager" => (other.manager().lock("order"), &other),
            _ => (request, &shop.store),
        };
        let (guard, began) = (request.await.unwrap(), Instant::now());
        guard.run(shop.begin_charge()).await.unwrap();
        guard.release().await.unwrap();
        assert_eq!(began.elapsed(), SECOND, "{kind}");
        shop.assert_kept_for_charge(store, "order").await;
    }
}

#[tokio::test(start_paused = true)]
async fn passes_a_hot_lock_on_only_after_the_body() {
    let shop = Shop::new();
    let request = || shop.locks.lock("order").wait_forever().hot();
    let guard = request().await.unwrap();
    let next = tokio::spawn(request().into_future());
    guard.run(shop.begin_charge()).await.unwrap();
    guard.release().await.unwrap();
    let _next = next.await.unwrap().unwrap();
    assert_eq!(shop.events(), ["finished"]);
}

#[tokio::test(start_paused = true)]
async fn keeps_a_lock_until_the_last_of_its_bodies() {
    let shop = Shop::new();
    let guard = shop.locks.lock("order").await.unwrap();
    guard.run(timeout(SECOND * 50, shop.clone().refresh())).await.unwrap().unwrap_err();
    guard.run(shop.begin_charge()).await.unwrap();
    drop(guard);
    let _next = shop.locks.lock("order").wait_forever().await.unwrap();
    assert_eq!(shop.events(), ["finished", "finished"]);
}

#[tokio::test(start_paused = true)]
async fn keeps_a_lock_for_an_older_body_that_ends_last() {
    #[redis_lock(key = "note", ttl = "30s", on_cancel = "finish", manager = locks)]
    async fn note(locks: &LockManager) -> Result<(), LockError> {
        Ok(())
    }

    let shop = Shop::new();
    let guard = shop.locks.lock("order").await.unwrap();
    guard.run(shop.begin_charge()).await.unwrap();
    guard.run(note(&shop.locks)).await.unwrap().unwrap();
    drop(guard);
    shop.assert_kept_for_charge(&shop.store, "order").await;
}

#[tokio::test(start_paused = true)]
async fn keeps_the_lock_of_a_stream_that_is_dropped() {
    let shop = Shop::new();
    let guard = shop.locks.lock("export").await.unwrap();
    let mut items = guard.stream(stream::once(shop.clone().charge()));
    timeout(SECOND, items.next()).await.unwrap_err();
    drop(items);
    shop.assert_kept_for_charge(&shop.store, "export").await;
}

#[tokio::test(start_paused = true)]
async fn keeps_the_lock_of_the_attribute_below() {
    #[redis_lock(key = "inner", ttl = "30s", on_cancel = "finish", manager = shop.locks)]
    #[redis_lock(key = "outer", ttl = "30s", manager = shop.locks)]
    async fn stacked(shop: Shop) -> Result<(), LockError> {
        shop.work().await
    }

    let shop = Shop::new();
    timeout(SECOND, stacked(shop.clone())).await.unwrap_err();
    let _next = shop.locks.lock("outer").wait_forever().await.unwrap();
    assert_eq!(shop.events(), ["finished"]);
}

#[tokio::test(start_paused = true)]
async fn writes_an_outer_record_after_the_body() {
    let shop = Shop::new();
    let guard = shop.locks.lock("event").once(WORK * 10).await.unwrap();
    guard.run(shop.begin_charge()).await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
    sleep(SECOND).await;
    shop.store.assert_not_done("event");
    shop.assert_kept_for_charge(&shop.store, "event").await;
    shop.store.assert_done("event");
}

#[tokio::test(start_paused = true)]
async fn stops_the_body_before_the_next_holder_of_an_outer_lock() {
    for end in ["max_hold", "no renewal", "outage"] {
        let (shop, outer) = (Shop::new(), TestStore::new());
        let request = outer.manager().lock("order");
        let request = match end {
            "max_hold" => request.max_hold(SECOND * 10),
            "no renewal" => request.renew(false),
            _ => request,
        };
        let guard = request.await.unwrap();
        guard.run(shop.begin_charge()).await.unwrap();
        drop(guard);
        if end == "outage" {
            outer.disconnect();
        }
        let _next = outer.peer().manager().lock("order").wait_forever().await.unwrap();
        assert_eq!(shop.events(), ["stopped"], "{end}");
        sleep(SECOND).await;
        shop.store.assert_free("charge");
        shop.store.assert_not_done("charge");
    }
}

/// The process is suspended beyond the outer lease, and the body's timer fires before the watchdog's.
#[tokio::test(start_paused = true)]
async fn reads_the_clock_of_an_outer_lease_before_each_poll() {
    #[redis_lock(key = "write", ttl = "1h", on_cancel = "finish", manager = shop.locks)]
    async fn write(shop: Shop) -> Result<(), LockError> {
        sleep(SECOND * 2).await;
        shop.events.lock().unwrap().push("written");
        Ok(())
    }

    let shop = Shop::new();
    let guard = shop.locks.lock("order").renew(false).await.unwrap();
    guard.run(timeout(SECOND, write(shop.clone()))).await.unwrap().unwrap_err();
    advance(SECOND * 60).await;
    sleep(SECOND).await;
    assert_eq!(shop.events(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn goes_on_for_as_long_as_the_outer_body_does() {
    #[redis_lock(key = "order", ttl = "30s", max_hold = limit, on_loss = "finish", on_cancel = "stop", manager = shop.locks)]
    async fn fulfil(shop: &Shop, limit: Duration) -> Result<(), LockError> {
        shop.clone().charge().await
    }

    for (limit, end) in [(WORK * 2, "finished"), (WORK / 2, "stopped")] {
        let shop = Shop::new();
        let lose = async {
            sleep(SECOND).await;
            shop.store.take_away("order");
        };
        let (result, ()) = tokio::join!(fulfil(&shop, limit), lose);
        sleep(SECOND).await;
        assert_eq!((result.is_ok(), shop.events()), (end == "finished", vec![end]));
    }
}

/// The step that it calls has no `on_loss`, and goes on as a part of it.
#[tokio::test(start_paused = true)]
async fn lets_a_body_with_on_loss_outlast_the_outer_lock() {
    #[redis_lock(key = "renewal", ttl = "30s", on_loss = "finish", on_cancel = "finish", manager = shop.locks)]
    async fn renew(shop: Shop) -> Result<(), LockError> {
        shop.charge().await
    }

    for is_taken in [false, true] {
        let shop = Shop::new();
        let guard = shop.locks.lock("order").max_hold(SECOND * 10).await.unwrap();
        let lose = async {
            sleep(SECOND).await;
            if is_taken {
                shop.store.take_away("order");
            }
        };
        assert!(tokio::join!(guard.run(renew(shop.clone())), lose).0.unwrap_err().is_lost());
        drop(guard);
        sleep(WORK).await;
        assert_eq!(shop.events(), ["finished"]);
    }
}

#[tokio::test(start_paused = true)]
async fn refuses_an_outer_key_also_after_the_caller_is_gone() {
    #[redis_lock(key = "step", ttl = "30s", on_cancel = "finish", manager = shop.locks)]
    async fn step(shop: Shop) -> Result<(), LockError> {
        sleep(SECOND * 2).await;
        if let Err(LockError::AlreadyHeld { .. }) = shop.locks.lock("order").wait_forever().await {
            shop.events.lock().unwrap().push("refused");
        }
        Ok(())
    }

    let shop = Shop::new();
    let guard = shop.locks.lock("order").await.unwrap();
    guard.run(timeout(SECOND, step(shop.clone()))).await.unwrap().unwrap_err();
    drop(guard);
    sleep(SECOND * 2).await;
    assert_eq!(shop.events(), ["refused"]);
}

/// The outer lock has another manager, so only the kept guard can make that shutdown wait.
#[tokio::test(start_paused = true)]
async fn delays_a_shutdown_until_its_limit() {
    for (limit, end) in [(WORK * 2, "finished"), (WORK / 2, "stopped")] {
        let (shop, outer) = (Shop::new(), TestStore::new());
        let locks = outer.manager();
        let guard = locks.lock("order").await.unwrap();
        guard.run(timeout(SECOND, shop.clone().refresh())).await.unwrap().unwrap_err();
        drop(guard);
        locks.shutdown_within(limit).await;
        assert_eq!(shop.events(), [end]);
        outer.assert_free("order");
    }
}

/// One of the two has `on_loss = "finish"`, so the loss does not stop the body. Its own manager is not shut down.
#[tokio::test(start_paused = true)]
async fn stops_a_body_at_the_shutdown_of_an_outer_lock_that_is_lost() {
    #[redis_lock(key = "order", ttl = "30s", on_loss = "finish", on_cancel = "stop", manager = locks)]
    async fn outer_goes_on(locks: &LockManager, shop: &Shop) -> Result<(), LockError> {
        shop.clone().charge().await
    }
    #[redis_lock(key = "order", ttl = "30s", manager = locks)]
    async fn inner_goes_on(locks: &LockManager, shop: &Shop) -> Result<(), LockError> {
        shop.clone().refresh().await
    }

    for is_outer in [true, false] {
        let (shop, outer) = (Shop::new(), TestStore::new());
        let locks = outer.manager();
        let call = async {
            if is_outer {
                outer_goes_on(&locks, &shop).await
            } else {
                inner_goes_on(&locks, &shop).await
            }
        };
        timeout(SECOND, call).await.unwrap_err();
        outer.take_away("order");
        sleep(SECOND).await;
        assert_eq!(shop.events(), [""; 0]);
        locks.shutdown_within(SECOND * 5).await;
        assert_eq!(shop.events(), ["stopped"], "{is_outer}");
    }
}

/// The lowest attribute is the outermost, so its task also runs the two above it.
#[tokio::test(start_paused = true)]
async fn records_a_dropped_call_whose_lowest_attribute_finishes() {
    #[redis_lock(key = "inner", ttl = "30s", on_cancel = "finish", manager = shop.locks)]
    #[redis_lock(key = String::from("shipment"), ttl = "30s", once = "1d", done = Ok(()), on_cancel = "stop", manager = shop.locks)]
    #[redis_lock(key = "outer", ttl = "30s", on_cancel = "finish", manager = shop.locks)]
    async fn stacked(shop: Shop) -> Result<(), LockError> {
        shop.work().await
    }

    let shop = Shop::new();
    timeout(SECOND, stacked(shop.clone())).await.unwrap_err();
    sleep(WORK).await;
    shop.store.assert_done("shipment");
}

#[tokio::test(start_paused = true)]
async fn keeps_the_lock_of_a_leader_that_has_stepped_down() {
    let shop = Shop::new();
    let work = async |_| {
        shop.begin_charge().await;
        Ok::<_, LockError>(())
    };
    shop.locks.lead("leader", work).await.unwrap();
    shop.assert_kept_for_charge(&shop.store, "leader").await;
}

#[tokio::test(start_paused = true)]
async fn ends_a_run_of_a_job_after_the_body() {
    let (shop, due) = (Shop::new(), SystemTime::now());
    let run = format!("sync:{}", due.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs());
    let work = async |_| {
        shop.begin_charge().await;
        Ok::<_, LockError>(())
    };
    let job = shop.locks.job("sync").catch_up(SECOND * 60).at([due], work);
    // The second instance would find a note of success, and return, if the note came before the record.
    let peer = async {
        sleep(SECOND * 5).await;
        let job = shop.store.peer().manager().job("sync").catch_up(SECOND * 60);
        job.at([due], async |_| -> Result<(), LockError> { panic!("the run is repeated") })
            .await
            .unwrap();
        shop.store.assert_done(&*run);
        assert_eq!(shop.events(), ["finished"]);
    };
    tokio::join!(job, peer).0.unwrap();
    shop.store.assert_free("sync");
}

#[tokio::test(start_paused = true)]
async fn records_no_run_whose_body_was_stopped() {
    let shop = Shop::new();
    let work = async |_| {
        shop.begin_charge().await;
        Ok::<_, LockError>(())
    };
    let job = shop.locks.job("sync").catch_up(SECOND * 60).max_hold(SECOND * 10);
    job.at([SystemTime::now()], work).await.unwrap();
    sleep(WORK).await;
    assert!(!shop.events().contains(&"finished"));
    assert_eq!(shop.locks.records("sync:").await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn reports_the_max_hold_of_a_job_while_a_body_goes_on() {
    let shop = Shop::new();
    let events = Arc::clone(&shop.events);
    let job = shop.locks.job("sync").catch_up(SECOND * 60).max_hold(SECOND * 10);
    let job = job.on_failure(move |_, _| events.lock().unwrap().push("failed"));
    job.at([SystemTime::now()], async |_| shop.clone().refresh().await).await.unwrap();
    sleep(WORK).await;
    assert_eq!(shop.events(), ["failed", "finished"]);
}

#[tokio::test]
async fn passes_the_manager_of_a_job_on_to_the_body() {
    #[redis_lock(key = "step", ttl = "30s", on_cancel = "finish")]
    async fn step() -> Result<bool, LockError> {
        Ok(LockManager::current()?.holder("sync").await?.is_some())
    }

    // No other test may have installed a manager.
    if !harness::in_own_process().await {
        return;
    }
    let (locks, mut found) = (LockManager::in_memory(), false);
    let work = async |_| step().await.map(|is_held| found = is_held);
    locks.job("sync").catch_up(SECOND * 60).at([SystemTime::now()], work).await.unwrap();
    assert!(found);
}

#[tokio::test(start_paused = true)]
async fn frees_the_outer_lock_at_the_max_hold_of_a_body_that_hangs() {
    #[redis_lock(key = "step", ttl = "30s", max_hold = "1m", on_cancel = "finish", manager = locks)]
    async fn hang(locks: &LockManager) -> Result<(), LockError> {
        pending().await
    }

    let locks = LockManager::in_memory();
    let guard = locks.lock("order").await.unwrap();
    let (lease, began) = (guard.lease(), Instant::now());
    guard.run(timeout(SECOND, hang(&locks))).await.unwrap().unwrap_err();
    drop(guard);
    assert_eq!((lease.lost().await, began.elapsed().as_secs()), (LossCause::Released, 60));
}
