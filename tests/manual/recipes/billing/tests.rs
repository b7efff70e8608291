//! The recipe under each accident, on the paused clock.

use std::time::SystemTime;

use chrono::{DateTime, Utc};
use harness::eventually;
use lock_runtime::testing::TestStore;
use tokio::join;
use tokio::time::sleep;

use super::bill_all;
use super::shop::{CUSTOMERS, SECOND, Shop};

fn soon() -> SystemTime {
    SystemTime::now() + SECOND * 5
}

async fn until_begun(shop: &Shop, customer: u64) {
    let has_begun = async || shop.seen().begun.contains(&customer);
    eventually("the invoice begins", SECOND * 100, has_begun).await;
}

fn all_but(customer: u64) -> impl Iterator<Item = u64> {
    CUSTOMERS.filter(move |other| *other != customer)
}

/// The lock of the job ends before that of the interrupted invoice, so the repeated run finds the invoice busy.
#[tokio::test(start_paused = true)]
async fn bills_all_after_a_crash() {
    let (store, shop, due) = (TestStore::new(), Shop::slow(), soon());
    let first = shop.start(&store.manager(), due);
    until_begun(&shop, 15).await;
    shop.start(&store.peer().manager(), due);

    store.disconnect();
    first.abort();
    store.take_away("billing");
    store.take_away(format!(
        "billing:{}",
        due.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs()
    ));
    sleep(SECOND * 300).await;

    assert_eq!(shop.seen().begun[14..], [15, 15, 16]);
    shop.seen().assert_billed(CUSTOMERS);
}

/// The job keeps its lock through the shorter outages, and loses it in the longest.
#[tokio::test(start_paused = true)]
async fn bills_all_after_an_outage_with_one_instance() {
    let due = soon();
    let run = async |seconds| {
        let (store, shop) = (TestStore::new(), Shop::slow());
        shop.start(&store.manager(), due);
        until_begun(&shop, 3).await;

        store.disconnect();
        sleep(SECOND * seconds).await;
        store.reconnect();
        sleep(SECOND * 300).await;

        shop.seen().assert_billed(CUSTOMERS);
    };
    join!(run(3), run(10), run(36));
}

#[tokio::test(start_paused = true)]
async fn bills_all_after_a_shutdown_in_mid_run() {
    let (store, shop, due) = (TestStore::new(), Shop::slow(), soon());
    let locks = store.manager();
    shop.start(&locks, due);
    until_begun(&shop, 3).await;

    locks.shutdown_within(SECOND * 4).await;
    assert_eq!((shop.seen().begun, shop.seen().billed), (vec![1, 2, 3, 4], vec![1, 2, 3, 4]));
    // A failed run is repeated only within five minutes, so this shows that the run counts as stopped.
    sleep(SECOND * 600).await;
    shop.start(&store.peer().manager(), due);
    sleep(SECOND * 300).await;

    assert_eq!(shop.seen().begun, CUSTOMERS.collect::<Vec<_>>());
    shop.seen().assert_billed(CUSTOMERS);
}

#[tokio::test(start_paused = true)]
async fn repeats_an_item_that_outlasts_the_shutdown() {
    let (store, shop, due) = (TestStore::new(), Shop::slow(), soon());
    let locks = store.manager();
    Shop { hangs: Some(3), ..shop.clone() }.start(&locks, due);
    until_begun(&shop, 3).await;

    locks.shutdown_within(SECOND * 4).await;
    shop.start(&store.peer().manager(), due);
    sleep(SECOND * 300).await;

    assert_eq!(shop.seen().begun[..5], [1, 2, 3, 3, 4]);
    shop.seen().assert_billed(CUSTOMERS);
}

#[tokio::test(start_paused = true)]
async fn finishes_an_item_whose_lock_was_lost() {
    let (store, due) = (TestStore::new(), soon());
    let shop = Shop { time_per_invoice: SECOND * 25, ..Shop::default() };
    shop.start(&store.manager(), due);
    until_begun(&shop, 3).await;

    store.take_away(format!("invoice:3:{}", DateTime::<Utc>::from(due).format("%Y-%m")));
    sleep(SECOND * 600).await;

    assert_eq!(shop.seen().begun, CUSTOMERS.collect::<Vec<_>>());
    shop.seen().assert_billed(CUSTOMERS);
}

#[tokio::test(start_paused = true)]
async fn skips_the_items_that_are_done() {
    let (locks, shop, due) = (TestStore::new().manager(), Shop::slow(), soon());
    for _ in 0..2 {
        locks.scope(bill_all(&shop, due)).await.unwrap();
    }
    shop.seen().assert_billed(CUSTOMERS);
}

#[tokio::test(start_paused = true)]
async fn names_an_item_that_fails_panics_or_hangs() {
    let run = async |shop: Shop, cause: &str| {
        shop.start(&TestStore::new().manager(), soon());
        sleep(SECOND * 3_600).await;

        let seen = shop.seen();
        let is_named = |failure: &str| failure.contains("customer 3: ") && failure.contains(cause);
        assert!(matches!(&seen.failures[..], [failure] if is_named(failure)), "{seen:?}");
        assert_eq!(seen.begun.len(), 16);
        seen.assert_billed(all_but(3));
    };
    join!(
        run(Shop { fails: Some(3), ..Shop::slow() }, "no address"),
        run(Shop { panics: Some(3), ..Shop::slow() }, "panicked"),
        run(Shop { hangs: Some(3), ..Shop::slow() }, "max_hold"),
    );
}

#[tokio::test(start_paused = true)]
async fn bills_the_rest_while_an_item_stays_busy() {
    let (store, shop, due) = (TestStore::new(), Shop::slow(), soon());
    let key = format!("invoice:3:{}", DateTime::<Utc>::from(due).format("%Y-%m"));
    let _held = store.peer().manager().lock(key).await.unwrap();
    shop.start(&store.manager(), due);

    sleep(SECOND * 90).await;
    shop.seen().assert_billed(all_but(3));

    let failures = shop.seen().failures;
    assert!(matches!(&failures[..], [failure] if failure.contains("customer 3: ")), "{failures:?}");
}
