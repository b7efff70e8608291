//! Several keys in one call.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering::SeqCst};

use futures_util::future::join_all;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use crate::fixture::Fixture;
use crate::steps::{SHORT, SOON, assert_busy, await_census, granted, ms};

/// Transfers in both directions, and to the same account.
pub async fn transfers_without_a_deadlock(store: &dyn Fixture) {
    transfer(store, ["transfer:a", "transfer:b"], 16).await;
}

/// The same at full size.
pub async fn nightly_transfers_in_a_large_burst(store: &dyn Fixture) {
    transfer(store, ["transfers:a", "transfers:b"], 10_000).await;
}

async fn transfer(store: &dyn Fixture, accounts: [&str; 2], calls: usize) {
    let managers = join_all((0..4).map(|_| store.connect())).await;
    let balances = Arc::new([0, 0].map(AtomicI32::new));
    let call = |number: usize| {
        let (from, to) = [(0, 1), (1, 0), (0, 0), (1, 1)][number % 4];
        let request = managers[number / 4 % 4].lock_all([accounts[from], accounts[to]]);
        let balances = Arc::clone(&balances);
        async move {
            let guard = request.wait(SOON * 2 + ms(200 * calls as u64)).await.unwrap();
            assert_eq!(guard.keys().count(), if from == to { 1 } else { 2 });
            for (account, amount) in [(from, -1), (to, 1)] {
                let before = balances[account].load(SeqCst);
                yield_now().await;
                assert_eq!(balances[account].swap(before + amount, SeqCst), before);
            }
            guard.release().await.unwrap();
        }
    };
    (0..calls).map(call).collect::<JoinSet<_>>().join_all().await;
    assert_eq!(balances.each_ref().map(|balance| balance.load(SeqCst)), [0, 0]);
    for account in accounts {
        await_census(&managers[0], account, (0, 0)).await;
    }
}

/// A busy key is named, and the call keeps none of the others. Each key has its own fences.
pub async fn takes_all_keys_or_none(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let keys = ["all:c", "all:b", "all:a"];
    let held = others.lock("all:b").fenced().await.unwrap();
    let error = locks.lock_all(keys).await.unwrap_err();
    assert!(error.is_busy() && error.key() == Some(held.key()), "{error}");
    assert_eq!(others.list("all:").await.unwrap().len(), 1);
    let fence = held.fence();
    held.release().await.unwrap();
    let guard = locks.lock_all(keys).fenced().wait(SOON).await.unwrap();
    assert!(guard.fence().is_none() && guard.fence_of("all:b") > fence);
    for key in keys {
        assert_busy(others.lock(key)).await;
    }
    guard.release().await.unwrap();
    assert_eq!(others.list("all:").await.unwrap(), []);
}

/// A call that may wait tries all keys together. It then has to release the keys after a busy one, or the holder of
/// that key could not take them, and the two would deadlock.
pub async fn holds_no_later_key_while_it_waits(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let keys: Vec<_> = (10..50).map(|number| format!("later:{number}")).collect();
    let held = others.lock(&keys[20]).await.unwrap();
    let waiter = tokio::spawn(locks.lock_all(&keys).fenced().wait_forever().into_future());
    await_census(&others, &keys[19], (1, 0)).await;
    let later = others.lock_all(&keys[21..]).fenced().wait(SOON).await.unwrap();
    let fence = later.fence_of(&keys[39]);
    later.release().await.unwrap();
    held.release().await.unwrap();
    let guard = granted(waiter).await;
    assert!(guard.keys().count() == keys.len() && guard.keys().is_sorted());
    assert!(guard.fence_of(&keys[39]) > fence);
    assert_eq!(locks.stats().busy, 0);
    guard.release().await.unwrap();
}

/// An earlier key outlasts its ttl during the wait. Then another one is taken away during the body.
pub async fn keeps_and_loses_keys_together(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let (keys, ttl) = (["together:a", "together:b", "together:c"], SHORT);
    let holder = async |key| others.holder(key).await.unwrap().expect("it is held").token;
    let held = others.lock(keys[2]).await.unwrap();
    let waiter = tokio::spawn(locks.lock_all(keys).ttl(ttl).wait_forever().into_future());
    await_census(&others, keys[1], (1, 0)).await;
    let early = holder(keys[1]).await;
    sleep(ttl + ms(200)).await;
    held.release().await.unwrap();
    let guard = granted(waiter).await;
    assert!(others.force_release(keys[1], &early).await.unwrap(), "the key was not kept");
    let error = timeout(SOON, guard.run(pending::<()>())).await.unwrap().unwrap_err();
    assert!(error.is_lost() && error.key() == guard.keys().nth(1), "{error}");
    assert!(guard.release().await.unwrap_err().is_lost());
    assert_eq!(others.list("together:").await.unwrap(), []);
}
