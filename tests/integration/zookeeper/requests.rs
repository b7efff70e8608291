//! Which requests a call sends, and that those of one step do not wait for each other's replies.

use futures_util::future::try_join_all;
use harness::{Mode, Proxy};
use lock_runtime::LockManager;
use tokio::time::sleep;

use super::relay::Relay;
use super::setup_with_relay;
use crate::support::{PATIENCE, connect, ms, take_turn, wait_until};

/// The requests of a claim whose manager has not used the key before.
const JOIN: [&str; 3] = ["createContainer", "create2", "getChildren"];

/// One server for all of them, because it is slow to start.
#[tokio::test]
async fn sends_only_the_requests_that_a_call_needs() {
    let (zookeeper, proxy, log, locks) = setup_with_relay().await;
    let others = connect(zookeeper.url()).await;
    take_turn(locks.lock("begins the session")).await;

    takes_a_free_key_in_one_round_trip(&locks, &proxy, &log, "new").await;
    take_turn(others.lock("known to others")).await;
    takes_a_free_key_in_one_round_trip(&locks, &proxy, &log, "known to others").await;
    lists_once_after_a_hand_over(&locks, &others, &log).await;
    removes_its_watch_on_a_directory(&locks, &others, &log).await;
}

async fn takes_a_free_key_in_one_round_trip(
    locks: &LockManager,
    proxy: &Proxy,
    log: &Relay,
    key: &'static str,
) {
    proxy.to_client(Mode::Hold);
    let call = tokio::spawn(locks.lock(key).wait(PATIENCE).into_future());
    wait_until("all are sent before a reply", async || log.of(key) == JOIN).await;
    proxy.to_client(Mode::Pass);
    call.await.unwrap().unwrap().release().await.unwrap();
    assert_eq!(log.of(key)[JOIN.len()..], ["delete"]);
}

async fn lists_once_after_a_hand_over(locks: &LockManager, others: &LockManager, log: &Relay) {
    let holder = others.lock("hot").await.unwrap();
    let call = tokio::spawn(locks.lock("hot").wait(PATIENCE).into_future());
    wait_until("it watches", async || log.of("hot").len() > JOIN.len()).await;
    holder.release().await.unwrap();
    call.await.unwrap().unwrap().release().await.unwrap();
    assert_eq!(log.of("hot")[JOIN.len()..], ["getData", "getChildren", "delete"]);
}

async fn removes_its_watch_on_a_directory(locks: &LockManager, others: &LockManager, log: &Relay) {
    let request =
        |locks: &LockManager| locks.lock("group").permits(17).wait(PATIENCE).into_future();
    let mut holders = try_join_all((0..17).map(|_| request(others))).await.unwrap();
    let call = tokio::spawn(request(locks));
    wait_until("it watches", async || log.of("group").len() > JOIN.len()).await;
    holders.remove(3).release().await.unwrap();
    call.await.unwrap().unwrap().release().await.unwrap();
    let expected = ["addWatch", "getChildren", "removeWatches", "getChildren", "delete"];
    assert_eq!(log.of("group")[JOIN.len()..], expected);
}

/// A renewal waits in the server behind whatever was sent, so a burst has to stay in the client's queue. The window
/// allows five batches before the first reply: four from the queue, and one direct request.
#[tokio::test]
async fn sends_only_a_window_of_a_burst_over_a_long_link() {
    let (_zookeeper, proxy, log, locks) = setup_with_relay().await;
    proxy.to_client(Mode::Delay(ms(30)));
    for _ in 0..8 {
        take_turn(locks.lock("gets prompt replies")).await;
    }

    proxy.to_client(Mode::Hold);
    let keys = (0..200).map(|item| format!("cart-{item}"));
    let call = tokio::spawn(locks.lock_all(keys).wait(PATIENCE).into_future());
    wait_until("the burst begins", async || log.batches_of("cart-") > 0).await;
    sleep(ms(200)).await; // no event shows that the client has stopped sending
    let sent = log.batches_of("cart-");
    assert!(sent <= 5, "{sent} batches are in flight");
    proxy.to_client(Mode::Pass);
    call.await.unwrap().unwrap().release().await.unwrap();
}
