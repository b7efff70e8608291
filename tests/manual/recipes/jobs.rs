//! The jobs of `docs/guide/jobs.md`. `docs/guide/testing.md` quotes the first test.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::ensure;
use lock_runtime::testing::TestStore;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

// The guide quotes the imports from here on.
use std::time::{Duration, SystemTime};

use backon::{ExponentialBuilder, Retryable as _};
use chrono::Utc;
use cron::Schedule;
use lock_runtime::LockManager;

const HOUR: Duration = Duration::from_secs(3_600);

fn start_jobs(locks: &LockManager, shop: &Shop) -> anyhow::Result<()> {
    // At each full hour. A sync is safe to repeat, so another instance may try it after a failure.
    let job = locks.job("sync").max_hold(HOUR / 6).repeat_failed_runs();
    let state = shop.clone();
    tokio::spawn(job.every(HOUR, async move |run| sync_stock(&state, run.due()).await));

    // Every night at 03:00 UTC. The fields are second, minute, hour, day, month and weekday.
    let nights = "0 0 3 * * *".parse::<Schedule>()?.upcoming_owned(Utc);
    let job = locks.job("report").max_hold(HOUR);
    let state = shop.clone();
    tokio::spawn(job.at(nights, async move |run| {
        state.send_report(run.due()).await?;
        anyhow::Ok(()) // A plain `Ok(())` would not say into which error type `?` converts.
    }));
    Ok(())
}

async fn sync_stock(shop: &Shop, due: SystemTime) -> anyhow::Result<()> {
    let delays = ExponentialBuilder::new().with_max_times(4); // 1, 2, 4 and 8 seconds
    let stock = (|| shop.fetch_from_supplier()).retry(delays).await?;
    shop.save_stock(stock, due).await
}

/// A shop whose supplier fails a given number of requests.
#[derive(Clone, Default)]
struct Shop {
    failures: usize,
    requests: Arc<Mutex<Vec<Instant>>>,
    saved: Arc<Notify>,
    reports: Arc<AtomicU32>,
}

#[allow(clippy::unused_async, reason = "stands in for network calls")]
impl Shop {
    async fn fetch_from_supplier(&self) -> anyhow::Result<u32> {
        let mut requests = self.requests.lock().unwrap();
        requests.push(Instant::now());
        ensure!(requests.len() > self.failures, "the supplier is down");
        Ok(12)
    }

    async fn save_stock(&self, _stock: u32, _due: SystemTime) -> anyhow::Result<()> {
        self.saved.notify_one();
        Ok(())
    }

    async fn send_report(&self, _due: SystemTime) -> anyhow::Result<()> {
        self.reports.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn reports(&self) -> u32 {
        self.reports.load(Ordering::Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn sends_one_report_a_day_from_two_instances() {
    let (store, shop) = (TestStore::new(), Shop::default());
    start_jobs(&store.manager(), &shop).unwrap();
    start_jobs(&store.peer().manager(), &shop).unwrap();

    sleep(HOUR * 72).await;

    assert_eq!(shop.reports(), 3);
}

#[tokio::test(start_paused = true)]
async fn retries_the_supplier_before_another_instance_does() {
    let (store, shop) = (TestStore::new(), Shop { failures: 6, ..Shop::default() });
    start_jobs(&store.manager(), &shop).unwrap();
    start_jobs(&store.peer().manager(), &shop).unwrap();

    shop.saved.notified().await;
    sleep(HOUR / 2).await;

    // The first instance gives up after five requests. The second one follows at once, and needs two.
    let requests = shop.requests.lock().unwrap();
    let delays: Vec<_> = requests.windows(2).map(|pair| (pair[1] - pair[0]).as_secs()).collect();
    assert_eq!(delays, [1, 2, 4, 8, 0, 1]);
}
