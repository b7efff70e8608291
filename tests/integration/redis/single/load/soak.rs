//! Ten minutes of work and faults, and a million keys, without a leak.

use std::cell::Cell;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use harness::{Mode, Proxy, Server, eventually, run};
use lock_runtime::LockManager;
use redis::aio::MultiplexedConnection;
use tokio::time::sleep;

use super::leaks::{SLACK, pay_many};
use super::size::Size;
use crate::support::{SHORTLY, clients, count_keys, ms, next_renewal, setup, unprefixed};

const KEYS: u64 = 1_000;
const TASKS: u64 = 200;
const FAULTS: u64 = 8;
const TTL: Duration = ms(1_000);

/// Injects one fault and returns after its end.
async fn fault(number: u64, proxy: &Proxy, server: &Server, redis: &mut MultiplexedConnection) {
    match number {
        0 => proxy.cut(),
        1 => proxy.lose_reply_to("EVAL"),
        2 => proxy.both_ways(Mode::Hold),
        3 => proxy.both_ways(Mode::Lose),
        4 => run(redis, "CLIENT KILL TYPE normal SKIPME yes").await,
        5 => run(redis, "SCRIPT FLUSH").await,
        6 => run(redis, "CLIENT PAUSE 500 WRITE").await,
        _ => server.pause(),
    }
    sleep(ms(500)).await;
    server.resume();
    proxy.both_ways(Mode::Pass);
    proxy.cut(); // connections that get no replies any longer
}

#[tokio::test]
#[ignore = "takes minutes"]
async fn leaks_nothing_over_a_million_keys() {
    let (server, _, mut redis) = setup().await;
    let locks = unprefixed().timeout(SHORTLY).connect(server.url()).await.unwrap();
    pay_many(&locks, 0..50_000).await;
    let before = Size::now();
    pay_many(&locks, 50_000..1_050_000).await;
    before.assert_no_growth(SLACK).await;
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes ten minutes"]
async fn leaks_nothing_in_ten_minutes_of_faults() {
    const ROUNDS: u64 = 15;
    /// After these rounds, tables and buffers have their full size.
    const WARM_UP: u64 = 3;
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    let locks = unprefixed().connect(proxy.url()).await.unwrap();
    let mut redis = server.connection().await;
    let mut before = None;
    for round in 1..=ROUNDS {
        let (grants, errors) = work_through_all_faults(&locks, &proxy, &server, &mut redis).await;
        assert!(grants > errors, "{grants} grants, {errors} errors");
        // Sizes can be compared only at rest, and with the same connections open.
        sleep(SHORTLY).await;
        let guard = locks.lock("renewed").ttl(SHORTLY).wait(SHORTLY).await.unwrap();
        next_renewal(&guard.lease()).await;
        guard.release().await.unwrap();
        let (size, connections) = (Size::now(), clients(&mut redis).await.len());
        println!(
            "round {round}: {grants} grants, {errors} errors, {connections} connections, {size:?}"
        );
        if round == WARM_UP {
            before = Some((size, connections));
        }
    }
    let (size, connections) = before.unwrap();
    size.assert_no_growth(SLACK).await;
    assert!(clients(&mut redis).await.len() <= connections, "connections are leaked");
    // If a fault has kept a waiter from leaving its queue, the queue expires after a minute.
    let is_empty = async || count_keys(&mut redis).await == 0;
    eventually("no key is left", Duration::from_secs(60), is_empty).await;
}

/// Takes locks for half a minute, in which each fault happens once. Returns how many calls were
/// granted, and how many failed.
async fn work_through_all_faults(
    locks: &LockManager,
    proxy: &Proxy,
    server: &Server,
    redis: &mut MultiplexedConnection,
) -> (u64, u64) {
    let (is_over, grants, errors) = (Cell::new(false), Cell::new(0), Cell::new(0));
    let work = stream::iter(0..TASKS).for_each_concurrent(None, async |_| {
        while !is_over.get() {
            let key = format!("k{}", fastrand::u64(..KEYS));
            let count = if let Ok(guard) = locks.lock(key).ttl(TTL).wait(TTL).await {
                sleep(ms(fastrand::u64(..16))).await;
                let _ = guard.release().await;
                &grants
            } else {
                sleep(ms(10)).await;
                &errors
            };
            count.set(count.get() + 1);
        }
    });
    let faults = async {
        for number in 0..FAULTS {
            fault(number, proxy, server, redis).await;
            sleep(ms(3_500)).await;
        }
        is_over.set(true);
    };
    tokio::join!(work, faults);
    (grants.get(), errors.get())
}
