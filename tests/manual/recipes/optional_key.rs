//! The optional `Idempotency-Key` of `docs/guide/webhook.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::task::yield_now;

use crate::support::{IN_A_ROW, setup};

async fn order(shop: &Shop, customer: u64, key: Option<&str>) -> Result<u64, Error> {
    match key {
        Some(key) => order_once(shop.clone(), customer, key).await,
        None => shop.place_order(customer).await,
    }
}

#[redis_lock(
    key = "order:<customer>:<key>",
    ttl = "30s",
    wait = "10s",
    max_hold = "1m",
    once = "1d",
    replay,
    on_cancel = "finish"
)]
async fn order_once(shop: Shop, customer: u64, key: &str) -> Result<u64, Error> {
    shop.place_order(customer).await
}

type Error = LockError;

#[derive(Clone, Default)]
struct Shop {
    orders: Arc<AtomicU64>,
}

impl Shop {
    /// Returns the number of the new order.
    async fn place_order(&self, _customer: u64) -> Result<u64, Error> {
        yield_now().await;
        Ok(self.orders.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

#[tokio::test(start_paused = true)]
async fn replays_only_requests_that_have_a_key() {
    let (locks, shop) = (LockManager::in_memory(), Shop::default());
    let mut numbers = Vec::new();

    for key in [Some("a"), None, None, Some("a")] {
        numbers.push(locks.scope(order(&shop, 7, key)).await.unwrap());
    }

    assert_eq!(numbers, [1, 2, 3, 1]);
}

#[tokio::test]
async fn replays_requests_that_follow_at_once() {
    let ((_server, locks), shop) = (setup().await, Shop::default());

    for _ in 0..IN_A_ROW {
        assert_eq!(locks.scope(order(&shop, 7, Some("a"))).await.unwrap(), 1);
    }
}
