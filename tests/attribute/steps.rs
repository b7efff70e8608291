//! Locked functions inside the run of a job: they wait for the store, and a shutdown does not cut them in half.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::join;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// One instance of a service. Its successors share what it has done.
#[derive(Clone)]
struct Shop {
    store: TestStore,
    locks: LockManager,
    due: SystemTime,
    begun: Arc<Mutex<Vec<u32>>>,
    ended: Arc<Mutex<Vec<u32>>>,
    failures: Arc<Mutex<Vec<String>>>,
}

impl Shop {
    fn new() -> Self {
        let (store, due) = (TestStore::new(), SystemTime::now());
        let (begun, ended, failures) = Default::default();
        Self { locks: store.manager(), store, due, begun, ended, failures }
    }

    fn successor(&self) -> Self {
        let store = self.store.peer();
        Self { locks: store.manager(), store, ..self.clone() }
    }

    /// Does the one run of the job, which is due already.
    async fn run(&self, work: impl AsyncFn() -> Result<(), LockError>) {
        let failures = Arc::clone(&self.failures);
        let job = self.locks.job("billing").catch_up(SECOND * 3_600);
        let job = job.on_failure(move |_, it| failures.lock().unwrap().push(it.to_string()));
        job.at([self.due], async |_| work().await).await.unwrap();
    }

    async fn work(&self, id: u32, time: Duration) -> Result<(), LockError> {
        self.begun.lock().unwrap().push(id);
        sleep(time).await;
        self.ended.lock().unwrap().push(id);
        Ok(())
    }

    #[redis_lock(key = "bill:<id>", ttl = "30s", wait = wait, once = "1d", done = Ok(()), on_cancel = "stop", manager = self.locks)]
    async fn bill(&self, id: u32, time: Duration, wait: Duration) -> Result<(), LockError> {
        self.work(id, time).await
    }

    #[redis_lock(key = "ship:<id>", ttl = "30s", on_cancel = "finish", manager = self.locks)]
    async fn ship(self, id: u32, time: Duration) -> Result<(), LockError> {
        self.work(id, time).await
    }

    async fn bill_all(&self, count: u32, time: Duration, wait: Duration) -> Result<(), LockError> {
        for id in 0..count {
            self.bill(id, time, wait).await?;
        }
        Ok(())
    }

    async fn outage(&self, after: Duration, length: Duration) {
        sleep(after).await;
        self.store.disconnect();
        sleep(length).await;
        self.store.reconnect();
    }

    async fn shut_down(&self, after: Duration, limit: Duration) {
        sleep(after).await;
        self.locks.shutdown_within(limit).await;
    }

    /// Checks that the steps below `count` have each begun and ended once, and no others.
    #[track_caller]
    fn assert_steps(&self, count: u32) {
        for seen in [&self.begun, &self.ended] {
            let mut seen = seen.lock().unwrap().clone();
            seen.sort_unstable();
            assert_eq!(seen, (0..count).collect::<Vec<_>>(), "{:?}", self.failures());
        }
    }

    fn failures(&self) -> Vec<String> {
        self.failures.lock().unwrap().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn finishes_a_run_through_an_outage() {
    for (wait, outage) in [(0, 2), (20, 7), (0, 25)] {
        let shop = Shop::new();
        let work = async || shop.bill_all(40, SECOND / 4, SECOND * wait).await;
        join!(shop.run(work), shop.outage(SECOND * 11 / 10, SECOND * outage));
        shop.assert_steps(40);
        assert_eq!(shop.failures(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn waits_for_the_store_in_the_task_of_a_step_too() {
    #[redis_lock(key = "batch", ttl = "30s", on_cancel = "finish", manager = shop.locks)]
    async fn batch(shop: Shop) -> Result<(), LockError> {
        shop.bill_all(4, SECOND, Duration::ZERO).await
    }

    let shop = Shop::new();
    join!(shop.run(async || batch(shop.clone()).await), shop.outage(SECOND / 2, SECOND * 3));
    shop.assert_steps(4);
}

#[tokio::test(start_paused = true)]
async fn counts_the_wait_of_concurrent_requests_once() {
    let shop = Shop::new();
    let work = async || {
        sleep(SECOND * 2).await;
        try_join_all((0..100).map(|id| shop.bill(id, SECOND, Duration::ZERO))).await.map(drop)
    };
    join!(shop.run(work), shop.outage(SECOND, SECOND * 10));
    shop.assert_steps(100);
}

/// The job keeps its lock through each outage, and the second uses up the 30 seconds.
#[tokio::test(start_paused = true)]
async fn waits_for_no_longer_than_the_ttl_in_all() {
    let (shop, began) = (Shop::new(), Instant::now());
    let work = async || {
        let error = shop.bill_all(40, SECOND, Duration::ZERO).await.unwrap_err();
        assert!(error.is_unavailable(), "{error}");
        assert!((39..=41).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
        Err(error)
    };
    let outages = async {
        shop.outage(SECOND * 9 / 2, SECOND * 20).await;
        shop.outage(SECOND * 9 / 2, SECOND * 13).await;
    };
    join!(shop.run(work), outages);
    assert!(
        matches!(&shop.failures()[..], [it] if it.contains("disconnected")),
        "{:?}",
        shop.failures()
    );
}

#[tokio::test(start_paused = true)]
async fn fails_at_once_for_a_busy_lock_or_another_store() {
    let (shop, other) = (Shop::new(), TestStore::new());
    let _held = shop.successor().locks.lock("held").await.unwrap();
    other.disconnect();
    shop.run(async || {
        let began = Instant::now();
        assert!(shop.locks.lock("held").await.unwrap_err().is_busy());
        assert!(other.manager().lock("k").await.unwrap_err().is_unavailable());
        assert_eq!(began.elapsed(), Duration::ZERO);
        shop.work(0, Duration::ZERO).await
    })
    .await;
    shop.assert_steps(1);
}

/// The store returns at each point between two retries of the release.
#[tokio::test(start_paused = true)]
async fn is_not_kept_out_by_a_lock_that_it_still_has_to_release() {
    for (tenths, permits) in (20..32).flat_map(|tenths| [(tenths, 1), (tenths, 2)]) {
        let shop = Shop::new();
        let request = || shop.locks.lock("ledger").permits(permits);
        let others = (1..permits).map(|_| shop.successor().locks.lock("ledger").permits(permits));
        let _others = try_join_all(others.map(IntoFuture::into_future)).await.unwrap();
        let work = async || {
            let guard = request().await?;
            sleep(SECOND).await;
            assert!(guard.release().await.unwrap_err().is_unavailable());
            request().await?.run(shop.work(0, SECOND)).await?
        };
        join!(shop.run(work), shop.outage(SECOND / 2, SECOND * tenths / 10));
        shop.assert_steps(1);
    }
}

/// The key has a token of this process that no release is pending for, as when a crash of the store has undone a release.
#[tokio::test(start_paused = true)]
async fn outwaits_a_lock_that_an_outage_has_left_behind() {
    let shop = Shop::new();
    let _left = shop.successor().locks.lock("ship:0").ttl(SECOND * 10).renew(false).await.unwrap();
    let work = async || {
        sleep(SECOND * 2).await;
        shop.clone().ship(0, SECOND).await
    };
    join!(shop.run(work), shop.outage(SECOND, SECOND * 2));
    shop.assert_steps(1);
}

#[tokio::test(start_paused = true)]
async fn is_busy_after_an_outage_if_another_task_holds_the_lock() {
    let shop = Shop::new();
    let _held = shop.locks.lock("ledger").await.unwrap();
    let work = async || {
        sleep(SECOND * 2).await;
        assert!(shop.locks.lock("ledger").await.unwrap_err().is_busy());
        shop.clone().ship(0, SECOND).await
    };
    join!(shop.run(work), shop.outage(SECOND, SECOND * 2));
    shop.assert_steps(1);
}

#[tokio::test(start_paused = true)]
async fn takes_a_lock_again_whose_grant_has_had_no_reply() {
    let shop = Shop::new();
    shop.run(async || {
        shop.store.lose_next_reply();
        shop.clone().ship(0, SECOND).await
    })
    .await;
    shop.assert_steps(1);
}

/// The shutdown begins at 0.1 s, and stops the bodies at 8.2 s.
#[tokio::test(start_paused = true)]
async fn stops_a_run_between_two_steps() {
    for (millis, before_the_limit) in [(350, 21), (2_000, 3), (5_000, 1)] {
        let (old, time) = (Shop::new(), Duration::from_millis(millis));
        let work = async || old.bill_all(40, time, Duration::ZERO).await;
        join!(old.run(work), old.shut_down(SECOND / 10, SECOND * 9));
        old.assert_steps(before_the_limit);

        let new = old.successor();
        new.run(async || new.bill_all(40, time, Duration::ZERO).await).await;
        new.assert_steps(40);
    }
}

#[tokio::test(start_paused = true)]
async fn holds_back_a_step_that_only_finishes_or_has_another_manager() {
    let shop = Shop::new();
    let elsewhere = Shop { locks: LockManager::in_memory(), ..shop.clone() };
    let work = async || {
        for id in 0..40 {
            elsewhere.clone().ship(id, SECOND * 2).await?;
        }
        Ok(())
    };
    join!(shop.run(work), shop.shut_down(SECOND / 10, SECOND * 9));
    shop.assert_steps(3);
}

#[tokio::test(start_paused = true)]
async fn follows_the_earlier_limit_of_two_shutdowns() {
    let shop = Shop::new();
    let work = async || shop.bill_all(40, SECOND, Duration::ZERO).await;
    let shutdowns = [(1, 600), (2, 4), (3, 600)]
        .map(|(tenths, limit)| shop.shut_down(SECOND * tenths / 10, SECOND * limit));
    join!(shop.run(work), futures_util::future::join_all(shutdowns));
    shop.assert_steps(2);
}

#[tokio::test(start_paused = true)]
async fn repeats_a_run_that_has_dropped_a_held_back_step() {
    let old = Shop::new();
    let work = async || {
        for id in 0..3 {
            let _ = timeout(SECOND * 5 / 2, old.bill(id, SECOND * 2, Duration::ZERO)).await;
        }
        Ok(())
    };
    join!(old.run(work), old.shut_down(SECOND / 10, SECOND * 8));
    old.assert_steps(2);

    let new = old.successor();
    new.run(async || new.bill_all(3, SECOND, Duration::ZERO).await).await;
    new.assert_steps(3);
}

#[tokio::test(start_paused = true)]
async fn repeats_a_run_that_reaches_max_hold_while_it_is_held_back() {
    let old = Shop::new();
    let job = old.locks.job("billing").catch_up(SECOND * 3_600).max_hold(SECOND * 7);
    let job = job.at([old.due], async |_| old.bill_all(2, SECOND * 3, Duration::ZERO).await);
    join!(job, old.shut_down(SECOND / 10, SECOND * 9)).0.unwrap();
    old.assert_steps(1);

    let new = old.successor();
    new.run(async || new.bill_all(2, SECOND, Duration::ZERO).await).await;
    new.assert_steps(2);
}

/// Less than a second is left from the start.
#[tokio::test(start_paused = true)]
async fn holds_back_neither_the_first_step_nor_those_inside_it() {
    #[redis_lock(key = "batch", ttl = "30s", on_cancel = "finish", manager = shop.locks)]
    async fn batch(shop: Shop) -> Result<(), LockError> {
        shop.bill_all(4, SECOND / 10, Duration::ZERO).await
    }

    let shop = Shop::new();
    let work = async || {
        shop.locks.stopping().await;
        batch(shop.clone()).await?;
        shop.bill(4, SECOND / 10, Duration::ZERO).await
    };
    join!(shop.run(work), shop.shut_down(SECOND, SECOND));
    shop.assert_steps(4);
}
