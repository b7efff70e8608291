//! How the cost of each feature grows with ten times the load. `benches/README.md` has the figures.
//!
//! ```text
//! cargo run --release --manifest-path benches/Cargo.toml --example growth          # all rows
//! cargo run --release --manifest-path benches/Cargo.toml --example growth -- job   # those with this word
//! ```

use std::env;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use harness::{Deployment, Layout};
use lock_runtime::{LockError, LockManager, LockRequest, key, redis_lock};
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;
use tokio::time::sleep;

const ROUNDS: usize = 3;
const SECOND: Duration = Duration::from_secs(1);

/// Runs a feature at a size, and returns the cost of the part that counts.
type Load = fn(LockManager, u32) -> BoxFuture<'static, Result<Cost>>;

/// Each row has a name, the usual size, and the load.
const ROWS: &[(&str, u32, Load)] = &[
    ("calls for free keys", 1_000, |locks, n| burst(locks, n, plain).boxed()),
    ("the same with the guard", 1_000, |locks, n| {
        burst(locks, n, |locks, id| take_turn(locks.lock(key!("invoice:<id>")))).boxed()
    }),
    ("the same with fences", 1_000, |locks, n| {
        burst(locks, n, |locks, id| take_turn(locks.lock(key!("invoice:<id>")).fenced())).boxed()
    }),
    ("calls with `replay` and `\"finish\"`", 1_000, |locks, n| {
        burst(locks, n, |locks, id| replayed(locks, id, 100)).boxed()
    }),
    ("bytes in each of 100 results", 20_000, |locks, n| {
        burst(locks, 100, move |locks, id| replayed(locks, id, n)).boxed()
    }),
    ("keys in each of 100 calls", 25, |locks, n| {
        burst(locks, 100, move |locks, id| several(locks, id, n)).boxed()
    }),
    ("waiters for one key", 1_000, |locks, n| queue(locks, n, |locks| plain(locks, 0)).boxed()),
    ("waiters with the guard", 1_000, |locks, n| {
        queue(locks, n, |locks| take_turn(locks.lock(BUSY).wait_forever())).boxed()
    }),
    ("waiters with `hot`", 1_000, |locks, n| queue(locks, n, hot).boxed()),
    ("waiters with `permits = 8`", 1_000, |locks, n| queue(locks, n, limited).boxed()),
    ("waiters with `shared`", 1_000, |locks, n| queue(locks, n, shared).boxed()),
    ("jobs that are due at once", 1_000, |locks, n| jobs(locks, n).boxed()),
    ("leaders that start at once", 1_000, |locks, n| leaders(locks, n).boxed()),
    ("locks in a listing", 1_000, |locks, n| listing(locks, n).boxed()),
];

#[tokio::main]
async fn main() -> Result<()> {
    let word = env::args().nth(1).unwrap_or_default();
    let redis = Deployment::quick(Layout::Redis).start().await;
    let postgres = Deployment::quick(Layout::Postgres).durable().start().await;
    println!("| what grows | usual size | Redis: CPU | time | PostgreSQL: CPU | time |");
    println!("| --- | ---: | ---: | ---: | ---: | ---: |");
    for &(name, size, load) in ROWS.iter().filter(|(name, ..)| name.contains(&word)) {
        let mut row = format!("| {name} | {size} |");
        for url in [redis.url(), postgres.url()] {
            let (mut cpu, mut time) = (Vec::new(), Vec::new());
            for _ in 0..ROUNDS {
                let (usual, large) =
                    (run(&url, load, size).await?, run(&url, load, size * 10).await?);
                eprintln!("{name}: {usual:.1?}, then {large:.1?}");
                cpu.push(large.cpu.div_duration_f64(usual.cpu));
                time.push(large.time.div_duration_f64(usual.time));
            }
            write!(row, " {:.1} | {:.1} |", median(cpu), median(time))?;
        }
        println!("{row}");
    }
    Ok(())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Runs a load on a new manager. That has a prefix of its own, or it would find the records of earlier rounds.
async fn run(url: &str, load: Load, size: u32) -> Result<Cost> {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let prefix = format!("{}:", RUNS.fetch_add(1, Ordering::Relaxed));
    let locks = LockManager::builder().key_prefix(prefix).connect(url).await?;
    plain(locks.clone(), 0).await?;
    let cost = load(locks.clone(), size).await;
    locks.shutdown_within(SECOND * 30).await;
    cost
}

/// The processor time of this process, and the time that has passed.
#[derive(Debug, Clone, Copy)]
struct Cost {
    cpu: Duration,
    time: Duration,
}

impl Cost {
    async fn of(work: impl Future<Output = Result<()>>) -> Result<Self> {
        let cpu = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let (before, began) = (cpu(), Instant::now());
        work.await?;
        Ok(Self { cpu: cpu().saturating_sub(before), time: began.elapsed() })
    }
}

trait Call<T>: Future<Output = Result<T, LockError>> + Send + 'static {}
impl<T, F: Future<Output = Result<T, LockError>> + Send + 'static> Call<T> for F {}

async fn finish<T: 'static>(mut calls: JoinSet<Result<T, LockError>>) -> Result<()> {
    while let Some(call) = calls.join_next().await {
        call??;
    }
    Ok(())
}

/// Measures calls that begin at once, each with an id of its own.
async fn burst<T: Send + 'static, F: Call<T>>(
    locks: LockManager,
    count: u32,
    call: impl Fn(LockManager, u32) -> F,
) -> Result<Cost> {
    Cost::of(async move { finish((0..count).map(|id| call(locks.clone(), id)).collect()).await })
        .await
}

/// Lets calls queue behind a holder, and measures from its release until the last of them has returned.
async fn queue<F: Call<()>>(
    locks: LockManager,
    count: u32,
    call: impl Fn(LockManager) -> F,
) -> Result<Cost> {
    let holder = locks.lock(BUSY).await?;
    let calls = (0..count).map(|_| call(locks.clone())).collect();
    // Not all waiters show in the store, so this cannot wait until they are there.
    sleep(SECOND / 2 + SECOND * count / 10_000).await;
    Cost::of(async {
        holder.release().await?;
        finish(calls).await
    })
    .await
}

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

async fn listing(locks: LockManager, count: u32) -> Result<Cost> {
    let held: JoinSet<_> =
        (0..count).map(|id| locks.lock(key!("held:<id>")).into_future()).collect();
    let held = held.join_all().await;
    Cost::of(async {
        ensure!(locks.list("held:").await?.len() == held.len(), "the listing lacks locks");
        Ok(())
    })
    .await
}

/// The key for which all waiters queue.
const BUSY: &str = "invoice:0";

async fn take_turn(request: LockRequest) -> Result<(), LockError> {
    request.await?.release().await
}

#[redis_lock(key = "invoice:<id>", ttl = "30s", wait = "forever", manager = locks)]
async fn plain(locks: LockManager, id: u32) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = BUSY, ttl = "30s", wait = "forever", hot, manager = locks)]
async fn hot(locks: LockManager) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = BUSY, ttl = "30s", wait = "forever", permits = 8, manager = locks)]
async fn limited(locks: LockManager) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = BUSY, ttl = "30s", wait = "forever", shared, manager = locks)]
async fn shared(locks: LockManager) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(keys = (0..count).map(|item| key!("cart:<id>:<item>")), ttl = "30s", manager = locks)]
async fn several(locks: LockManager, id: u32, count: u32) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = "receipt:<id>", ttl = "30s", once = "1m", replay, on_cancel = "finish", manager = locks)]
async fn replayed(locks: LockManager, id: u32, bytes: u32) -> Result<String, LockError> {
    Ok((0..bytes).map(|_| 'x').collect())
}
