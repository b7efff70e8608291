//! The features that only the manager has.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::SystemTime;

use anyhow::{Result, ensure};
use futures_util::FutureExt as _;
use lock_runtime::{LockError, LockManager, key};
use tokio::time::sleep;

use crate::load::{Cost, Row, SECOND, Store, finish};

pub(crate) const ROWS: &[Row] = &[
    ("jobs that are due at once", 1_000, |it, n| jobs(it.locks, n).boxed()),
    ("leaders that start at once", 1_000, |it, n| leaders(it.locks, n).boxed()),
    ("locks in a listing", 1_000, |it, n| listing(it, n).boxed()),
];

/// Measures from the time at which all jobs are due. Before that, they need time to try out their locks.
async fn jobs(locks: LockManager, count: u32) -> Result<Cost> {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let due = SystemTime::now() + SECOND + SECOND * count / 2_000;
    let job = |id| {
        locks.job(key!("report:<id>")).at([due], async |_| {
            RUNS.fetch_add(1, Ordering::Relaxed);
            Ok::<_, LockError>(())
        })
    };
    let jobs = (0..count).map(job).collect();
    sleep(due.duration_since(SystemTime::now() + SECOND / 100)?).await;
    let cost = Cost::of(finish(jobs)).await?;
    ensure!(RUNS.swap(0, Ordering::Relaxed) == usize::try_from(count)?, "a job has missed its run");
    Ok(cost)
}

/// Measures until each leader has begun its work.
async fn leaders(locks: LockManager, count: u32) -> Result<Cost> {
    let (began, mut terms) = tokio::sync::mpsc::unbounded_channel();
    Cost::of(async {
        for id in 0..count {
            let began = began.clone();
            tokio::spawn(locks.lead(key!("partition:<id>"), async move |term| {
                let sent = began.send(());
                term.stopping().await;
                sent
            }));
        }
        for _ in 0..count {
            terms.recv().await;
        }
        Ok(())
    })
    .await
}

async fn listing(store: Store, count: u32) -> Result<Cost> {
    let held = store.hold(count).await?;
    Cost::of(async {
        ensure!(store.locks.list("held:").await?.len() == held.len(), "the listing lacks locks");
        Ok(())
    })
    .await
}
