//! The throughput of calls with several keys, if their keys overlap.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;
use harness::{Mode, Proxy};
use lock_runtime::{LockGuard, LockManager};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::stores::Store;
use crate::bench::Bench;
use crate::contenders::{Contender, Settings};
use crate::rounds::{Metric, Section};
use crate::stats::float;
use crate::worker::{LIMIT, NamedWorkload, Worker};

const METRICS: &[Metric] = &[
    Metric::plain("one call", "carts/s"),
    Metric::plain("key by key", "carts/s"),
    Metric::plain("one call, as a multiple of key by key", ""),
];

const DESCRIPTION: &str = "16 tasks with four managers take carts of five random items, and release \
    them at once. If the shop has 10,000 items, few carts overlap. With 500 \
    items, about half of the carts share an item with another task's cart, and \
    with 20 items nearly all do. \"One call\" takes a cart with `lock_all`, \
    and \"key by key\" takes a separate lock for each item, in sorted order. \
    The link adds about 1 ms to a round trip.";

/// The name of each row, its store, whether it has a link, and the number of items.
const ROWS: [(&str, (Store, bool, u64)); 12] = [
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

/// The proxy's timers round this up to their next millisecond.
const LINK: Duration = Duration::from_micros(500);

const MANAGERS: usize = 4;
const TASKS: usize = 16;
const ITEMS_IN_A_CART: usize = 5;
/// The two ways take turns in blocks of this length, so that drift over time affects both.
const BLOCK: Duration = Duration::from_millis(200);

pub(super) async fn run(bench: &Bench) -> Result<Section> {
    let (_, redis) = Store::Redis.start(bench).await?;
    let (_, postgres) = Store::Postgres.start(bench).await?;
    Section::new("Carts that overlap", DESCRIPTION, METRICS, &[])
        .measure(bench, &ROWS, async |(store, has_link, items), _| {
            let servers = if store == Store::Redis { &redis } else { &postgres };
            let link = Proxy::start(servers.addr(0));
            link.to_client(Mode::Delay(LINK));
            let url = if has_link { servers.url_at([link.addr()]) } else { servers.url() };
            let workloads =
                vec![NamedWorkload::new(NAME, Workload { items, blocks: bench.pick(3, 1) })];
            let workers =
                bench.start_workers_at(&url, Contender::Guard, Settings::default(), workloads);
            let [[one_call, key_by_key]]: [[f64; 2]; 1] = workers.await?.run().await?;
            Ok(vec![one_call, key_by_key, one_call / key_by_key])
        })
        .await
}

pub(super) const NAME: &str = "carts";

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Workload {
    items: u64,
    blocks: usize,
}

impl Workload {
    /// Returns the carts per second with one call, and key by key.
    pub(super) async fn run(self, worker: &Worker, url: &str) -> Result<[f64; 2]> {
        let managers = try_join_all(
            (0..MANAGERS).map(|_| LockManager::builder().key_prefix("").replicas(0).connect(url)),
        )
        .await?;
        for locks in &managers {
            Way::OneCall.check_out(locks, &random_cart(self.items)).await?; // to warm up
        }
        worker.begin().await?;
        let mut rates = [0.0; 2];
        for _ in 0..self.blocks {
            for (rate, way) in rates.iter_mut().zip([Way::OneCall, Way::KeyByKey]) {
                *rate += run_block(&managers, way, self.items).await? / float(self.blocks);
            }
        }
        for locks in managers {
            locks.shutdown_within(Duration::from_secs(20)).await;
        }
        Ok(rates)
    }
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
        }
        try_join_all(guards.into_iter().map(LockGuard::release)).await?;
        Ok(())
    }
}
