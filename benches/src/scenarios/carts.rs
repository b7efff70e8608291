//! Calls with several keys: the round trips of free carts, and the throughput of carts that overlap.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;
use harness::{Mode, Proxy};
use lock_runtime::{LockGuard, LockManager};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::stores::{Store, behind_proxy};
use crate::bench::Bench;
use crate::contenders::{Contender, Settings};
use crate::rounds::{Metric, Section};
use crate::stats::{float, median};
use crate::worker::{LIMIT, NamedWorkload, Worker};

const FREE_METRICS: &[Metric] = &[
    Metric::plain("1 key", "round trips"),
    Metric::plain("16 keys", "round trips"),
    Metric::plain("256 keys", "round trips"),
    Metric::plain("16 plain locks at once", "round trips"),
];

/// The columns of [`FREE_METRICS`].
const FREE_CARTS: [(Way, usize); 4] =
    [(Way::OneCall, 1), (Way::OneCall, 16), (Way::OneCall, 256), (Way::AllAtOnce, 16)];

const FREE: &str = "One call with `wait` takes and releases new keys, over a link of 30 ms. Each \
                    value is the median time of a call, divided by that of a `PING` over such a \
                    link, so it includes the work of client and server. For comparison, the last \
                    column has 16 separate locks without `wait`, all requested at the same time.";

const OVERLAP_METRICS: &[Metric] = &[
    Metric::plain("one call", "carts/s"),
    Metric::plain("key by key", "carts/s"),
    Metric::plain("one call, as a multiple of key by key", ""),
];

const OVERLAP: &str = "16 tasks with four managers take carts of five random items, and release \
                       them at once. If the shop has 10,000 items, few carts overlap. With 500 \
                       items, about half of the carts share an item with another task's cart, and \
                       with 20 items nearly all do. \"One call\" takes a cart with `lock_all`, \
                       and \"key by key\" takes a separate lock for each item, in sorted order. \
                       The link adds about 1 ms to a round trip.";

/// The name of each row, its store, whether it has a link, and the number of items.
const OVERLAPS: [(&str, (Store, bool, u64)); 12] = [
    ("Redis, loopback, 10,000 items", (Store::Redis, false, 10_000)),
    ("Redis, loopback, 500 items", (Store::Redis, false, 500)),
    ("Redis, loopback, 20 items", (Store::Redis, false, 20)),
    ("Redis, link, 10,000 items", (Store::Redis, true, 10_000)),
    ("Redis, link, 500 items", (Store::Redis, true, 500)),
    ("Redis, link, 20 items", (Store::Redis, true, 20)),
    ("PostgreSQL, loopback, 10,000 items", (Store::Postgres, false, 10_000)),
    ("PostgreSQL, loopback, 500 items", (Store::Postgres, false, 500)),
    ("PostgreSQL, loopback, 20 items", (Store::Postgres, false, 20)),
    ("PostgreSQL, link, 10,000 items", (Store::Postgres, true, 10_000)),
    ("PostgreSQL, link, 500 items", (Store::Postgres, true, 500)),
    ("PostgreSQL, link, 20 items", (Store::Postgres, true, 20)),
];

const FAR: Duration = Duration::from_millis(30);
/// The proxy's timers round this up to their next millisecond.
const NEAR: Duration = Duration::from_micros(500);

const MANAGERS: usize = 4;
const TASKS: usize = 16;
const ITEMS_IN_A_CART: usize = 5;
/// The two ways take turns in blocks of this length, so that drift over time affects both.
const BLOCK: Duration = Duration::from_millis(200);

pub(super) async fn run(bench: &Bench) -> Result<Vec<Section>> {
    Ok(vec![free(bench).await?, overlapping(bench).await?])
}

async fn free(bench: &Bench) -> Result<Section> {
    let stores = [Store::Redis, Store::Postgres, Store::Etcd, Store::ZooKeeper];
    Section::new("Carts of free keys", FREE, FREE_METRICS, &[])
        .measure(bench, &stores.map(|store| (store.name(), store)), async |store, _| {
            let (ping_url, _proxy) = delay(&bench.url(), FAR)?;
            let round_trip = bench.ping_at(&ping_url, Duration::ZERO, 10).await? / 1e6;
            let (url, _servers) = store.start(bench).await?;
            let (url, _proxy) = delay(&url, FAR)?;
            let seconds = measure(bench, &url, Workload::Free { calls: bench.pick(7, 1) }).await?;
            Ok(seconds.into_iter().map(|seconds| seconds / round_trip).collect())
        })
        .await
}

async fn overlapping(bench: &Bench) -> Result<Section> {
    let (redis, _server) = Store::Redis.start(bench).await?;
    let (postgres, _server) = Store::Postgres.start(bench).await?;
    Section::new("Carts that overlap", OVERLAP, OVERLAP_METRICS, &[])
        .measure(bench, &OVERLAPS, async |(store, has_link, items), _| {
            let direct = if store == Store::Redis { &redis } else { &postgres };
            let (delayed, _proxy) = delay(direct, NEAR)?;
            let url = if has_link { &delayed } else { direct };
            let workload = Workload::Overlapping { items, blocks: bench.pick(3, 1) };
            let rates = measure(bench, url, workload).await?;
            Ok(vec![rates[0], rates[1], rates[0] / rates[1]])
        })
        .await
}

async fn measure(bench: &Bench, url: &str, workload: Workload) -> Result<Vec<f64>> {
    let workloads = vec![NamedWorkload::new(NAME, workload)];
    let workers = bench.start_workers_at(url, Contender::Guard, Settings::default(), workloads);
    let [values] = workers.await?.run().await?;
    Ok(values)
}

/// Puts a link before the one server of a URL, which delays each reply.
fn delay(url: &str, round_trip: Duration) -> Result<(String, Proxy)> {
    let (url, proxy) = behind_proxy(url)?;
    proxy.to_client(Mode::Delay(round_trip));
    Ok((url, proxy))
}

pub(super) const NAME: &str = "carts";

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Workload {
    /// Returns the median seconds of each of [`FREE_CARTS`].
    Free { calls: usize },
    /// Returns the carts per second with one call, and key by key.
    Overlapping { items: u64, blocks: usize },
}

impl Workload {
    pub(super) async fn run(self, worker: &Worker, url: &str) -> Result<Vec<f64>> {
        let count = if matches!(self, Self::Free { .. }) { 1 } else { MANAGERS };
        let managers = try_join_all((0..count).map(|_| LockManager::connect(url))).await?;
        for locks in &managers {
            Way::AllAtOnce.check_out(locks, &new_cart("warm-up", 16)).await?;
        }
        worker.begin().await?;
        let values = match self {
            Self::Free { calls } => time_free_carts(&managers[0], calls).await?,
            Self::Overlapping { items, blocks } => {
                let mut rates = vec![0.0; 2];
                for _ in 0..blocks {
                    for (rate, way) in rates.iter_mut().zip([Way::OneCall, Way::KeyByKey]) {
                        *rate += run_block(&managers, way, items).await? / float(blocks);
                    }
                }
                rates
            }
        };
        for locks in managers {
            locks.shutdown_within(Duration::from_secs(20)).await;
        }
        Ok(values)
    }
}

async fn time_free_carts(locks: &LockManager, calls: usize) -> Result<Vec<f64>> {
    let mut medians = vec![0.0; FREE_CARTS.len()];
    // The largest carts go last. ZooKeeper's manager deletes the directories of their keys a second later, and a small
    // cart would wait behind hundreds of those requests.
    let mut columns: Vec<_> = medians.iter_mut().zip(FREE_CARTS).collect();
    columns.sort_by_key(|(_, (_, size))| *size);
    for (column, (way, size)) in columns {
        let mut seconds = Vec::new();
        for call in 0..calls {
            let (cart, began) = (new_cart(&format!("{way:?}-{size}-{call}"), size), Instant::now());
            way.check_out(locks, &cart).await?;
            seconds.push(began.elapsed().as_secs_f64());
        }
        *column = median(&seconds);
    }
    Ok(medians)
}

/// Lets all tasks check out random carts for one block, and returns the carts per second.
async fn run_block(managers: &[LockManager], way: Way, items: u64) -> Result<f64> {
    let began = Instant::now();
    let shop = |locks: LockManager| async move {
        let mut carts = 0_u32;
        while began.elapsed() < BLOCK {
            way.check_out(&locks, &random_cart(items)).await?;
            carts += 1;
        }
        anyhow::Ok(carts)
    };
    let tasks: JoinSet<_> = managers.iter().cycle().take(TASKS).cloned().map(shop).collect();
    let carts = tasks.join_all().await.into_iter().sum::<Result<u32>>()?;
    Ok(float(carts) / began.elapsed().as_secs_f64())
}

type Cart = BTreeSet<String>;

fn new_cart(name: &str, size: usize) -> Cart {
    (0..size).map(|item| format!("{name}-{item}")).collect()
}

fn random_cart(items: u64) -> Cart {
    let mut cart = Cart::new();
    while cart.len() < ITEMS_IN_A_CART {
        cart.insert(format!("item-{}", RandomState::new().hash_one(()) % items));
    }
    cart
}

/// How the keys of a cart are taken.
#[derive(Debug, Clone, Copy)]
enum Way {
    /// With `lock_all`.
    OneCall,
    /// With plain locks, each of which is awaited before the next one is requested.
    KeyByKey,
    /// With plain locks that are all requested at the same time. They must not wait, or carts could deadlock.
    AllAtOnce,
}

impl Way {
    /// Takes the keys of a cart, and releases them together.
    async fn check_out(self, locks: &LockManager, cart: &Cart) -> Result<()> {
        let mut guards = Vec::new();
        match self {
            Self::OneCall => guards.push(locks.lock_all(cart).wait(LIMIT).await?),
            Self::KeyByKey => {
                for key in cart {
                    guards.push(locks.lock(key).wait(LIMIT).await?);
                }
            }
            Self::AllAtOnce => {
                guards = try_join_all(cart.iter().map(|key| locks.lock(key).into_future())).await?;
            }
        }
        try_join_all(guards.into_iter().map(LockGuard::release)).await?;
        Ok(())
    }
}
