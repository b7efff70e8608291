//! Failover by sentinels.

use std::collections::HashMap;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use harness::{Sentinels, Server, eventually, run};
use redis::AsyncTypedCommands as _;
use redis::aio::MultiplexedConnection;
use tokio::time::sleep;

use crate::support::{
    FENCE_KEY, LONG_TTL, PATIENCE, RENEWED_TTL, acquire_after_failover, clients, draw_fence,
    kill_clients, ms, outlast_ttl, shorten, take_turn, unprefixed, wait_for_waiters, wait_until,
    wait_until_renewed, wait_until_renewed_early,
};

#[tokio::test]
async fn follows_the_successor_of_a_killed_master() {
    let sentinels = Sentinels::start("orders").await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    let fence = draw_fence(locks.lock("k")).await;

    let master = sentinels.master().await;
    master.kill();
    let guard = acquire_after_failover(&locks, "k", LONG_TTL).await;
    assert!(guard.fence().unwrap() > fence);
    sentinels.wait_until_replaced(master.port()).await;
    guard.release().await.unwrap();
}

/// After a planned failover, the old master accepts writes for seconds.
#[tokio::test]
async fn leaves_a_replaced_master_at_once() {
    let sentinels = Sentinels::start("orders").await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    let guard = locks.lock("k").fenced().ttl(LONG_TTL).await.unwrap();
    let fence = guard.fence().unwrap();
    shorten(&mut sentinels.master().await.connection().await, "k").await;
    sentinels.master().await.wait_for_replicas(2).await; // or the next master lacks the lock
    sentinels.fail_over().await;
    wait_until_renewed_early(&mut sentinels.master().await.connection().await, "k").await;
    assert!(!guard.is_lost());
    guard.release().await.unwrap();
    assert!(draw_fence(locks.lock("k")).await > fence);
}

#[tokio::test]
async fn keeps_the_places_of_waiters_over_a_failover() {
    let sentinels = Sentinels::start("orders").await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    let guard = locks.lock("k").fenced().await.unwrap();
    let mut master = sentinels.master().await.connection().await;
    let mut turns = Vec::new();
    for n in 0..4 {
        let request = locks.lock("k").fenced().wait(PATIENCE * 3);
        turns.push(tokio::spawn(async move { (n, request.await.unwrap()) }));
        wait_for_waiters(&mut master, "k", n + 1).await;
    }
    let entries_before = waiting_entries(&mut master).await;
    sentinels.master().await.wait_for_replicas(2).await;
    sentinels.fail_over().await;
    let mut master = sentinels.master().await.connection().await;
    wait_until("all have polled the new master", async || {
        let now = waiting_entries(&mut master).await;
        entries_before.iter().all(|(token, entry)| now.get(token).is_some_and(|now| now != entry))
    })
    .await;
    guard.release().await.unwrap();
    // Not an async closure, on which incremental builds with Rust 1.95 crash here.
    let turns = turns.into_iter().map(|turn| async move {
        let (n, guard) = turn.await.unwrap();
        let fence = guard.fence().unwrap();
        guard.release().await.unwrap();
        (fence, n)
    });
    let mut fences = join_all(turns).await;
    fences.sort_unstable();
    let order: Vec<_> = fences.into_iter().map(|(_, n)| n).collect();
    assert_eq!(order, [0, 1, 2, 3]);
}

/// Returns the server's entries of waiters.
async fn waiting_entries(redis: &mut MultiplexedConnection) -> HashMap<String, String> {
    redis.hgetall("{k}:waiting").await.unwrap()
}

/// A master whose data and clock are behind still gives greater numbers.
#[tokio::test]
async fn grows_fences_when_the_next_master_lost_some() {
    let sentinels = Sentinels::start("orders").await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    let master = sentinels.master().await;
    // As if the clock had been half a minute ahead.
    let ahead = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let ahead = ahead.as_micros() + 30_000_000;
    run(&mut master.connection().await, &format!("SET {FENCE_KEY} {ahead}")).await;
    let guard = locks.lock("k").fenced().await.unwrap();
    let fence = guard.fence().unwrap();
    assert!(u128::from(fence.get()) > ahead);
    guard.release().await.unwrap();
    run(&mut master.connection().await, &format!("SET {FENCE_KEY} 7")).await;
    master.wait_for_replicas(2).await;
    master.kill();
    let guard = acquire_after_failover(&locks, "k", LONG_TTL).await;
    assert!(guard.fence().unwrap() > fence, "{} after {fence}", guard.fence().unwrap());
    guard.release().await.unwrap();
}

/// Kills one sentinel, and lets the others forget all that they know but for the master.
async fn set_up_anew(sentinels: &Sentinels, master: &Server) {
    let [gone, anew @ ..] = sentinels.sentinels() else { unreachable!() };
    gone.kill();
    // All of them first, or one would pass its old epoch on to another.
    for sentinel in anew {
        run(&mut sentinel.connection().await, "SENTINEL REMOVE orders").await;
    }
    for sentinel in anew {
        let mut sentinel = sentinel.connection().await;
        let monitor = format!("SENTINEL MONITOR orders 127.0.0.1 {} 2", master.port());
        run(&mut sentinel, &monitor).await;
    }
}

/// The majority reports a lower epoch than the killed sentinel did.
#[tokio::test]
async fn follows_a_majority_of_sentinels_that_were_set_up_anew() {
    let sentinels = Sentinels::start("orders").await;
    sentinels.fail_over().await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    take_turn(locks.lock("k")).await;
    let master = sentinels.master().await;
    set_up_anew(&sentinels, master).await;
    kill_clients(&mut master.connection().await).await;
    assert!(locks.lock("k").await.unwrap_err().is_unavailable());
    let is_granted = async || locks.lock("k").await.is_ok();
    eventually("the lock is granted", PATIENCE * 2, is_granted).await;
}

/// The only sentinel left missed the failover.
#[tokio::test]
async fn never_follows_a_single_sentinel_to_an_earlier_master() {
    let mut sentinels = Sentinels::start("orders").await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    sentinels.sentinels()[0].kill();
    let old = sentinels.master().await.port();
    let is_old = |server: &&Server| server.port() == old;
    sentinels.servers().iter().find(is_old).unwrap().pause();
    acquire_after_failover(&locks, "k", LONG_TTL).await.release().await.unwrap();

    sentinels.sentinels().iter().for_each(Server::kill);
    sentinels.restart_sentinel(0).await;
    let old = sentinels.servers().iter().find(is_old).unwrap();
    old.resume();
    sentinels.servers().iter().filter(|server| !is_old(server)).for_each(Server::kill);
    let began = Instant::now();
    while began.elapsed() < ms(13_000) {
        assert!(locks.lock("k").await.is_err(), "granted after {:?}", began.elapsed());
        sleep(ms(500)).await;
    }
}

/// The sentinels were set up anew for another master, and the old one still accepts writes.
#[tokio::test]
async fn renews_at_the_master_that_has_granted_the_lock() {
    let sentinels = Sentinels::start("orders").await;
    sentinels.fail_over().await;
    let old = sentinels.master().await;
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    let mut redis = old.connection().await;
    let own = clients(&mut redis).await.into_iter().find(|c| c.contains("lock-runtime")).unwrap();
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    wait_until_renewed(&mut redis, "k", 0).await;
    guard.release().await.unwrap();

    let new = sentinels.servers().iter().find(|server| server.port() != old.port()).unwrap();
    run(&mut new.connection().await, "REPLICAOF NO ONE").await;
    set_up_anew(&sentinels, new).await;
    let address = own.split(' ').find_map(|field| field.strip_prefix("addr=")).unwrap();
    run(&mut redis, &format!("CLIENT KILL ADDR {address}")).await;
    let is_granted = async || locks.lock("k").await.is_ok();
    eventually("the new master grants locks", PATIENCE * 2, is_granted).await;
    let guard = locks.lock("next").ttl(RENEWED_TTL).await.unwrap();
    outlast_ttl(&guard).await;
    guard.release().await.unwrap();
}
