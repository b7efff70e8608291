//! The recipe for a rush on one key, in `docs/guide/recipes.md`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, redis_lock};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::support::{IN_A_ROW, setup};

#[redis_lock(
    key = "coupon:<id>",
    ttl = "3s",
    wait = "10s",
    max_hold = "1m",
    hot,
    on_cancel = "finish"
)]
async fn grab(shop: Shop, id: u64, customer: u64) -> Result<bool, Error> {
    let left = shop.coupons_left(id).await?;
    if left > 0 {
        shop.issue_coupon(id, customer).await?; // a call to another service
        shop.set_coupons_left(id, left - 1).await?;
    }
    Ok(left > 0)
}

type Error = LockError;

/// A shop with one kind of coupon. Each of its steps takes a millisecond.
#[derive(Clone)]
struct Shop(Arc<Mutex<Sale>>);

struct Sale {
    left: u32,
    customers: Vec<u64>,
}

impl Shop {
    fn with_coupons(left: u32) -> Self {
        Self(Arc::new(Mutex::new(Sale { left, customers: Vec::new() })))
    }

    fn customers(&self) -> Vec<u64> {
        self.0.lock().unwrap().customers.clone()
    }

    async fn coupons_left(&self, _id: u64) -> Result<u32, Error> {
        self.step(|sale| sale.left).await
    }

    async fn issue_coupon(&self, _id: u64, customer: u64) -> Result<(), Error> {
        self.step(|sale| sale.customers.push(customer)).await
    }

    async fn set_coupons_left(&self, _id: u64, left: u32) -> Result<(), Error> {
        self.step(|sale| sale.left = left).await
    }

    async fn step<T>(&self, step: impl FnOnce(&mut Sale) -> T) -> Result<T, Error> {
        sleep(Duration::from_millis(1)).await;
        Ok(step(&mut self.0.lock().unwrap()))
    }
}

#[tokio::test(start_paused = true)]
async fn sells_each_coupon_once_with_few_hand_overs() {
    let (store, shop) = (TestStore::new(), Shop::with_coupons(100));
    let instances = [store.manager(), store.peer().manager()];
    let mut calls = JoinSet::new();

    // One instance serves the even customers, and the other one the odd ones.
    for (customer, locks) in (0..300).zip(instances.iter().cycle()) {
        calls.spawn(locks.scope(grab(shop.clone(), 7, customer)));
    }
    let results = calls.join_all().await;

    assert_eq!(results.into_iter().filter(|result| *result.as_ref().unwrap()).count(), 100);
    let customers = shop.customers();
    assert_eq!(customers.len(), 100);
    let hand_overs = customers.windows(2).filter(|pair| pair[0] % 2 != pair[1] % 2).count();
    assert!((1..10).contains(&hand_overs), "{hand_overs}");
}

#[tokio::test(start_paused = true)]
async fn resumes_the_sale_seconds_after_the_holder_dies() {
    let (store, shop) = (TestStore::new(), Shop::with_coupons(100));
    let call = tokio::spawn(store.manager().scope(grab(shop.clone(), 7, 1)));
    sleep(Duration::from_millis(1)).await;
    store.assert_locked("coupon:7");
    store.disconnect();
    call.abort();
    let died = Instant::now();

    assert!(store.peer().manager().scope(grab(shop, 7, 2)).await.unwrap());

    assert!((2..4).contains(&died.elapsed().as_secs()), "{:?}", died.elapsed());
}

#[tokio::test]
async fn sells_the_only_coupon_to_the_first_of_many_calls() {
    let ((_server, locks), shop) = (setup().await, Shop::with_coupons(1));
    for customer in 0..IN_A_ROW {
        assert_eq!(locks.scope(grab(shop.clone(), 7, customer)).await.unwrap(), customer == 0);
    }
}
