//! `keys`: several locks for one call.

use std::future::pending;

use lock_runtime::{Key, Lease, LockError, LockManager, key, redis_lock};
use redis::AsyncTypedCommands as _;
use tokio::task::JoinSet;

use super::support::{exists, holding, manager, server, tick};

/// Returns the keys of a lease, each of which must exist on the server.
async fn held(lease: &Lease) -> Vec<String> {
    let mut redis = server().await.connection().await;
    let keys: Vec<_> = lease.keys().map(Key::to_string).collect();
    assert_eq!(redis.mget(&keys).await.unwrap().iter().flatten().count(), keys.len());
    keys
}

#[redis_lock(keys = ["purse:<from>", "purse:<to>"], ttl = "30s", wait = "30s", lease = lease)]
async fn transfer(from: u64, to: u64) -> Result<Vec<String>, LockError> {
    tick().await;
    assert!(lease.fence_of(key!("purse:<from>")).is_some());
    assert!(lease.fence_of(key!("purse:<to>")).is_some());
    Ok(held(&lease).await)
}

#[tokio::test]
async fn runs_transfers_in_opposite_directions() {
    let mut redis = server().await.connection().await;
    let calls: JoinSet<_> = (0..40).map(|n| transfer(n % 2, 1 - n % 2)).collect();
    for keys in calls.join_all().await {
        assert_eq!(keys.unwrap(), ["purse:0", "purse:1"]);
    }
    assert!(!exists(&mut redis, "purse:0").await && !exists(&mut redis, "purse:1").await);
}

#[tokio::test]
async fn takes_equal_keys_once() {
    server().await;
    assert_eq!(transfer(5, 5).await.unwrap(), ["purse:5"]);
}

struct Item {
    sku: &'static str,
}

fn cart(skus: &[&'static str]) -> Vec<Item> {
    skus.iter().map(|sku| Item { sku }).collect()
}

#[redis_lock(keys = cart.iter().map(|item| key!("bin:<item.sku>")), ttl = "30s", lease = lease)]
async fn check_out(cart: Vec<Item>) -> Result<Vec<String>, LockError> {
    drop(cart);
    Ok(held(&lease).await)
}

#[tokio::test]
async fn locks_the_items_of_an_iterator() {
    server().await;
    let keys = tokio::spawn(check_out(cart(&["b", "a:1", "b"]))).await.unwrap();
    assert_eq!(keys.unwrap(), ["bin:a%3A1", "bin:b"]);
}

#[tokio::test]
async fn names_the_busy_key() {
    let _guard = manager().await.lock("bin:y").await.unwrap();
    let error = check_out(cart(&["x", "y", "z"])).await.unwrap_err();
    assert!(error.is_busy() && error.key().unwrap().as_str() == "bin:y", "{error}");
}

#[redis_lock(keys = (0_u64..).map(|n| key!("endless:<n>")), ttl = "5s")]
async fn endless() -> Result<(), LockError> {
    Ok(())
}

#[tokio::test]
async fn refuses_no_keys_too_many_and_an_invalid_one() {
    server().await;
    for (error, expected) in [
        (check_out(cart(&[])).await.unwrap_err(), "the list of keys is empty"),
        (check_out(cart(&["c", ""])).await.unwrap_err(), "`<item.sku>` is empty"),
        (endless().await.unwrap_err(), "the request has more than 256 keys"),
    ] {
        let LockError::InvalidKey { reason, .. } = error else { panic!("{error}") };
        assert_eq!(reason, expected);
    }
}

const LEDGER: &str = "mixed:ledger";

#[redis_lock(keys = ["mixed:<id>", LEDGER, format!("mixed:{}", id + 1)], ttl = "30s", manager = locks)]
async fn mixed(locks: &LockManager, id: u64) -> Result<(), LockError> {
    tick().await;
    Ok(())
}

#[tokio::test]
async fn takes_templates_and_expressions_in_one_list() {
    let locks = manager().await;
    for key in ["mixed:1", "mixed:2", LEDGER] {
        holding(key, mixed(&locks, 1)).await.unwrap();
    }
}

#[redis_lock(keys = names, ttl = "5s", max_hold = "20s")]
async fn delete_the_second(names: &[&str]) -> Result<(), LockError> {
    server().await.connection().await.del(names[1]).await.unwrap();
    pending().await
}

#[tokio::test]
async fn stops_the_body_at_the_loss_of_one_key() {
    server().await;
    let error = delete_the_second(&["trio:a", "trio:b", "trio:c"]).await.unwrap_err();
    assert!(error.is_lost() && error.key().unwrap().as_str() == "trio:b", "{error}");
}
