//! What the rows have in common: the store, the shapes of a load, and how its cost is measured.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::BoxFuture;
use lock_runtime::{LockError, LockGuard, LockManager, key};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const PREFIX: &str = "lock:";

/// The key for which all waiters queue.
pub(crate) const BUSY: &str = "invoice:0";

/// The name of a row, its usual size, and its load.
pub(crate) type Row = (&'static str, u32, Load);

/// Runs a feature at a size, and returns the cost of the part that counts.
pub(crate) type Load = fn(Store, u32) -> BoxFuture<'static, Result<Cost>>;

/// An empty store, and a manager that is connected to it.
pub(crate) struct Store {
    pub(crate) url: String,
    pub(crate) locks: LockManager,
}

impl Store {
    pub(crate) async fn connect(url: String) -> Result<Self> {
        let locks = LockManager::builder()
            .key_prefix(PREFIX)
            .allow_no_persistence(true)
            .connect(&url)
            .await?;
        // The first call loads scripts or plans statements. That cost is the same at both sizes, and would hide growth.
        locks.lock(BUSY).await?.release().await?;
        Ok(Self { url, locks })
    }

    /// Takes this many locks, whose keys begin with `held:`.
    pub(crate) async fn hold(&self, count: u32) -> Result<Vec<LockGuard>, LockError> {
        let take = |id| self.locks.lock(key!("held:<id>")).into_future();
        (0..count).map(take).collect::<JoinSet<_>>().join_all().await.into_iter().collect()
    }
}

/// The processor time of this process and of the programs that it has run, and the time that has passed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cost {
    pub(crate) cpu: Duration,
    pub(crate) time: Duration,
}

impl Cost {
    pub(crate) async fn of(work: impl Future<Output = Result<()>>) -> Result<Self> {
        let (before, began) = (processor_time()?, Instant::now());
        work.await?;
        Ok(Self { cpu: processor_time()?.saturating_sub(before), time: began.elapsed() })
    }
}

/// A child counts only after it has ended, so this leaves out the server, which outlives the measurement.
fn processor_time() -> Result<Duration> {
    let mut micros = 0;
    for who in [UsageWho::RUSAGE_SELF, UsageWho::RUSAGE_CHILDREN] {
        let usage = getrusage(who)?;
        micros += (usage.user_time() + usage.system_time()).num_microseconds();
    }
    Ok(Duration::from_micros(micros.try_into()?))
}

/// A call that can run in a task of its own.
pub(crate) trait Call<T>: Future<Output = Result<T, LockError>> + Send + 'static {}
impl<T, F: Future<Output = Result<T, LockError>> + Send + 'static> Call<T> for F {}

pub(crate) async fn finish<T: 'static>(mut calls: JoinSet<Result<T, LockError>>) -> Result<()> {
    while let Some(call) = calls.join_next().await {
        call??;
    }
    Ok(())
}

/// Measures calls that begin at once, each with an id of its own.
pub(crate) async fn burst<T: Send + 'static, F: Call<T>>(
    locks: LockManager,
    count: u32,
    call: impl Fn(LockManager, u32) -> F,
) -> Result<Cost> {
    Cost::of(async move { finish((0..count).map(|id| call(locks.clone(), id)).collect()).await })
        .await
}

/// Makes the same burst twice, and measures the second one.
pub(crate) async fn duplicates<T: Send + 'static, F: Call<T>>(
    locks: LockManager,
    count: u32,
    call: impl Fn(LockManager, u32) -> F + Copy,
) -> Result<Cost> {
    burst(locks.clone(), count, call).await?;
    burst(locks, count, call).await
}

/// Lets calls queue behind a holder, and measures from its release until the last of them has returned.
pub(crate) async fn queue<F: Call<()>>(
    locks: LockManager,
    count: u32,
    call: impl Fn(LockManager) -> F,
) -> Result<Cost> {
    let holder = locks.lock(BUSY).await?;
    let calls = (0..count).map(|_| call(locks.clone())).collect();
    let_waiters_queue(count).await;
    Cost::of(async {
        holder.release().await?;
        finish(calls).await
    })
    .await
}

/// Not all waiters show in the store, so this cannot wait until they are there.
pub(crate) async fn let_waiters_queue(count: u32) {
    sleep(SECOND / 2 + SECOND * count / 10_000).await;
}
