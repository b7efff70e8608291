//! Servers that reply to every request, but later than the manager's timeout. The times are half the default ones.

use std::future::IntoFuture as _;
use std::time::Duration;

use futures_util::future::join_all;
use harness::{Mode, Proxy};
use lock_runtime::Builder;
use tokio::time::sleep;

use crate::steps::await_census;
use crate::{DAY, Relay, SOON, Store, ms, unprefixed};

const DELAY: Duration = ms(1_250);
const TTL: Duration = ms(15_000);

fn builder() -> Builder {
    unprefixed().timeout(ms(500)).connect_timeout(SOON * 3)
}

/// Locks stay held, each kind of call is served, waiters keep their order, and a new manager can connect.
pub async fn serves_calls_while_replies_are_late(store: &dyn Store) {
    let relay = store.relay().await;
    let (locks, observer) = (builder().connect(&relay.url).await.unwrap(), relay.connect().await);
    let request = |key: &str| locks.lock(key.to_owned()).ttl(TTL).wait(SOON * 9);
    let has_queue = observer.waiters("slow:held").await.unwrap().is_some();
    let held = request("slow:held").await.unwrap();
    let mut waiters = Vec::new();
    for count in 1..=2 {
        let waiter = request("slow:held").fenced().into_future();
        waiters.push(tokio::spawn(async { waiter.await.unwrap().fence() }));
        if has_queue {
            await_census(&observer, "slow:held", (1, count)).await;
        }
    }
    drop(observer);

    let before = connections(&relay);
    relay.proxies().for_each(|proxy| proxy.to_client(Mode::Delay(DELAY)));
    let calls = (0..16).map(async |number| {
        sleep(ms(500) * number).await;
        let key = format!("slow:{number}");
        let call = match number % 4 {
            0 if store.offers("once") => request(&key).once(DAY),
            1 => locks.lock_all([format!("{key}:a"), key]).ttl(TTL).wait(SOON),
            2 => request(&key).hot(),
            _ => request(&key),
        };
        let guard = call.await.unwrap();
        guard.mark_done();
        guard.release().await.unwrap();
    });
    let (kept, _) = tokio::join!(held.run(sleep(held.remaining())), join_all(calls));
    kept.unwrap();
    // Until the first late reply, each of the two runtimes makes two attempts. A waiter may still open its subscription.
    let opened = connections(&relay) - before;
    assert!(opened <= 6 * relay.proxies().count() as u64, "{opened} new connections");

    let hand_overs = async {
        held.release().await.unwrap();
        join_all(waiters).await.into_iter().map(Result::unwrap).collect::<Vec<_>>()
    };
    let newcomer = async {
        let locks = builder().connect(&relay.url).await.unwrap();
        locks.lock("slow:new").ttl(TTL).wait(SOON * 3).await.unwrap().release().await.unwrap();
    };
    let (fences, ()) = tokio::join!(hand_overs, newcomer);
    assert!(!has_queue || fences.is_sorted(), "a waiter has lost its position: {fences:?}");
}

/// The instances stay ready. This has the default timeout, because the ttl of a check does not scale with it.
pub async fn passes_checks_while_replies_are_late(store: &dyn Store) {
    let relay = store.relay().await;
    let locks = unprefixed().connect_timeout(SOON * 3).connect(&relay.url).await.unwrap();
    relay.proxies().for_each(|proxy| proxy.to_client(Mode::Delay(ms(2_000))));
    for _ in 0..2 {
        locks.check().await.unwrap();
    }
}

fn connections(relay: &Relay) -> u64 {
    relay.proxies().map(Proxy::connections).sum()
}
