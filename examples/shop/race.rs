//! `GET /`: a page on which 300 customers want one of 100 coupons, without the lock and with it.
//!
//! Both sales have two instances of the shop, which share nothing but the store of the locks and the number of
//! coupons.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::Html;
use axum::routing::get;
use axum::{Json, Router};
use lock_runtime::{LockError, LockManager, redis_lock};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::error::AppError;

const COUPONS: u32 = 100;
const CUSTOMERS: u32 = 300;
const INSTANCES: [&str; 2] = ["A", "B"];
/// The time between two customers.
const ARRIVAL: Duration = Duration::from_millis(3);

/// The routes of the page.
pub(crate) fn routes(redis_url: &str) -> Router {
    let redis_url = (!redis_url.starts_with("memory:")).then(|| redis_url.to_owned());
    Router::new()
        .route("/", get(Html(include_str!("race.html"))))
        .route("/race", get(progress).post(start))
        .with_state(Arc::new(Page { redis_url, race: Mutex::default() }))
}

#[derive(Debug)]
struct Page {
    /// `None`: locks are in memory only.
    redis_url: Option<String>,
    race: Mutex<Option<Arc<Race>>>,
}

/// The same sale, without the lock and with it.
#[derive(Debug)]
struct Race {
    unlocked: Counter,
    locked: Counter,
    is_over: AtomicBool,
}

/// Where one of the sales takes place.
#[derive(Debug)]
struct Counter {
    has_lock: bool,
    sale: Mutex<Sale>,
}

/// The progress of a sale, as the page shows it.
#[derive(Debug, Clone, Serialize)]
struct Sale {
    left: u32,
    sold: u32,
    turned_away: u32,
    waiting: u32,
    /// The instances that serve a customer now.
    serving: Vec<&'static str>,
    /// The grants of the lock: the instance, and the number of the grant, counted from 1.
    grants: Vec<(&'static str, usize)>,
    longest_wait_ms: u128,
}

#[derive(Debug, Serialize)]
struct Progress {
    has_redis: bool,
    is_over: bool,
    customers: u32,
    unlocked: Option<Sale>,
    locked: Option<Sale>,
}

async fn progress(State(page): State<Arc<Page>>) -> Json<Progress> {
    let race = lock(&page.race).clone();
    Json(Progress {
        has_redis: page.redis_url.is_some(),
        is_over: race.as_ref().is_some_and(|race| race.is_over.load(Ordering::Acquire)),
        customers: CUSTOMERS,
        unlocked: race.as_ref().map(|race| race.unlocked.sale().clone()),
        locked: race.as_ref().map(|race| race.locked.sale().clone()),
    })
}

#[derive(Debug, Deserialize)]
struct Choice {
    #[serde(default)]
    redis: bool,
}

/// Opens both sales, and lets the customers in.
async fn start(
    State(page): State<Arc<Page>>,
    Query(choice): Query<Choice>,
) -> Result<(), AppError> {
    let url = page.redis_url.as_deref().filter(|_| choice.redis).unwrap_or("memory://race");
    let mut instances = Vec::new();
    for name in INSTANCES {
        instances.push((name, LockManager::builder().key_prefix("").connect(url).await?));
    }
    let unlocked = Counter { has_lock: false, sale: Mutex::new(Sale::new()) };
    let locked = Counter { has_lock: true, sale: Mutex::new(Sale::new()) };
    let race = Arc::new(Race { unlocked, locked, is_over: AtomicBool::new(false) });
    *lock(&page.race) = Some(Arc::clone(&race));
    tokio::spawn(async move {
        let mut customers = JoinSet::new();
        for (name, locks) in instances.iter().cycle().take(CUSTOMERS as usize).cloned() {
            let race = Arc::clone(&race);
            customers.spawn(async move { race.serve(name, &locks).await });
            sleep(ARRIVAL).await;
        }
        customers.join_all().await;
        race.is_over.store(true, Ordering::Release);
        for (_, locks) in instances {
            locks.shutdown_within(Duration::from_secs(9)).await;
        }
    });
    Ok(())
}

impl Race {
    /// Serves a customer in both sales.
    async fn serve(&self, instance: &'static str, locks: &LockManager) {
        let unlocked = Shop::enter(&self.unlocked, instance);
        let locked = Shop::enter(&self.locked, instance);
        // A service installs one manager for its process. Here, two instances share a process, so each call gets the
        // manager of its instance from a scope.
        let ((), result) = tokio::join!(sell_unlocked(&unlocked), locks.scope(sell(&locked)));
        if let Err(error) = result {
            tracing::warn!(%error, "a customer was turned away");
        }
        unlocked.leave();
        locked.leave();
    }
}

/// Sells a coupon to one customer at a time. The page shows this function, so its lines are short.
#[redis_lock(key = "coupon:race", ttl = "10s", wait = "1m")]
async fn sell(shop: &Shop<'_>) -> Result<(), LockError> {
    let left = shop.coupons_left();
    if left > 0 {
        shop.take_payment().await;
        shop.set_coupons_left(left - 1);
    }
    Ok(())
}

/// The same without the lock. Customers who are served at the same time get the same coupon.
async fn sell_unlocked(shop: &Shop<'_>) {
    let left = shop.coupons_left();
    if left > 0 {
        shop.take_payment().await;
        shop.set_coupons_left(left - 1);
    }
}

/// One instance of the shop, as one customer sees it in one of the sales.
///
/// Its methods also keep the figures of the page, so that the handlers contain nothing but the sale.
struct Shop<'a> {
    counter: &'a Counter,
    instance: &'static str,
    arrived: Instant,
    is_waiting: AtomicBool,
    has_sold: AtomicBool,
}

impl<'a> Shop<'a> {
    fn enter(counter: &'a Counter, instance: &'static str) -> Self {
        counter.sale().waiting += 1;
        Self {
            counter,
            instance,
            arrived: Instant::now(),
            is_waiting: AtomicBool::new(true),
            has_sold: AtomicBool::new(false),
        }
    }

    /// Reads the number of coupons. This is the first step of a handler, so it also ends the customer's wait.
    fn coupons_left(&self) -> u32 {
        let mut sale = self.counter.sale();
        if self.is_waiting.swap(false, Ordering::Relaxed) {
            sale.waiting -= 1;
            sale.longest_wait_ms = sale.longest_wait_ms.max(self.arrived.elapsed().as_millis());
            if self.counter.has_lock {
                let number = sale.grants.len() + 1;
                sale.grants.push((self.instance, number));
            }
        }
        sale.left
    }

    async fn take_payment(&self) {
        let _service = Service::begin(self.counter, self.instance);
        sleep(Duration::from_millis(20)).await; // Simulates the payment provider.
    }

    /// Writes the number of coupons, which completes a purchase.
    fn set_coupons_left(&self, left: u32) {
        let mut sale = self.counter.sale();
        sale.left = left;
        sale.sold += 1;
        self.has_sold.store(true, Ordering::Relaxed);
    }

    fn leave(self) {
        let mut sale = self.counter.sale();
        // The customer is still waiting if the lock was never granted.
        sale.waiting -= u32::from(self.is_waiting.into_inner());
        sale.turned_away += u32::from(!self.has_sold.into_inner());
    }
}

impl Counter {
    fn sale(&self) -> MutexGuard<'_, Sale> {
        lock(&self.sale)
    }
}

impl Sale {
    fn new() -> Self {
        Self {
            left: COUPONS,
            sold: 0,
            turned_away: 0,
            waiting: 0,
            serving: Vec::new(),
            grants: Vec::new(),
            longest_wait_ms: 0,
        }
    }
}

/// Shows a customer as being served until this is dropped, which also happens when a lost lock stops the handler.
struct Service<'a> {
    counter: &'a Counter,
    instance: &'static str,
}

impl<'a> Service<'a> {
    fn begin(counter: &'a Counter, instance: &'static str) -> Self {
        counter.sale().serving.push(instance);
        Self { counter, instance }
    }
}

impl Drop for Service<'_> {
    fn drop(&mut self) {
        let mut sale = self.counter.sale();
        if let Some(place) = sale.serving.iter().position(|serving| *serving == self.instance) {
            sale.serving.remove(place);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
