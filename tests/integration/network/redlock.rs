//! Independent servers of which some are cut off.

use std::time::Duration;

use harness::{Network, Node, Server, redlock_url};
use tokio::time::sleep;

use super::{acquire_on, connect, wait_until_empty};
use crate::redis::redlock::assert_stays_fast;
use crate::support::{
    PATIENCE, RENEWED_TTL, assert_expires, assert_fails, ms, next_renewal, succeed_holder,
    take_turn, unprefixed, wait_until, warmed,
};

/// Starts five servers: two on one node, and three on nodes of their own.
async fn start(network: &Network) -> (Node, Vec<Server>, String) {
    let site = network.node().await;
    let mut servers = Vec::new();
    for _ in 0..2 {
        servers.push(Server::builder().durable().node(&site).start().await);
    }
    for _ in 0..3 {
        servers.push(Server::builder().durable().node(&network.node().await).start().await);
    }
    let url = redlock_url(servers.iter().map(Server::addr));
    (site, servers, url)
}

#[tokio::test]
async fn stops_a_holder_without_majority_before_the_next_grant() {
    let network = Network::start().await;
    let (site, servers, url) = start(&network).await;
    let inside = connect(&site, unprefixed(), url.clone()).await;
    let outside = warmed(url).await;

    let older = acquire_on(&site, inside.lock("k").fenced().ttl(RENEWED_TTL)).await;
    site.cut();
    let request = outside.lock("k").fenced();
    let ((), younger) =
        tokio::join!(assert_expires(&older, RENEWED_TTL), succeed_holder(&older, request));
    assert!(younger.fence().unwrap() > older.fence().unwrap());
    let minority = inside.lock("other").fenced().ttl(RENEWED_TTL).into_future();
    assert_fails(site.run(move || minority).await, "2 of 5 servers granted it");

    site.heal();
    drop(older);
    let fence = younger.fence().unwrap();
    younger.release().await.unwrap();
    let next = acquire_on(&site, inside.lock("k").fenced().ttl(RENEWED_TTL).wait(PATIENCE)).await;
    assert!(next.fence().unwrap() > fence, "{} after {fence}", next.fence().unwrap());
    drop(next);
    wait_until_empty(&servers).await;
}

#[tokio::test]
async fn stays_fast_with_a_cut_off_server() {
    let network = Network::start().await;
    let (_, servers, url) = start(&network).await;
    assert_stays_fast(&url, || servers[4].node().cut()).await;
    servers[4].node().heal();
    wait_until_empty(&servers).await;
}

#[tokio::test]
async fn keeps_a_lease_for_half_its_ttl_without_majority() {
    const TTL: Duration = ms(12_000);
    let network = Network::start().await;
    let (_, servers, url) = start(&network).await;
    let locks = unprefixed().connect(&*url).await.unwrap();
    let other = unprefixed().connect(url).await.unwrap();
    let guard = locks.lock("k").fenced().ttl(TTL).await.unwrap();
    sleep(TTL / 6).await;
    servers[2..].iter().for_each(|server| server.node().cut());
    // The renewal is due before that, so this would never be true if a minority could confirm it.
    wait_until("the lease is not renewed", async || guard.remaining() < TTL / 4).await;
    servers[2..].iter().for_each(|server| server.node().heal());
    next_renewal(&guard.lease()).await;
    assert!(other.lock("k").fenced().ttl(TTL).wait(ms(300)).await.unwrap_err().is_busy());
    guard.release().await.unwrap();
    take_turn(other.lock("k").fenced().ttl(TTL).wait(PATIENCE)).await;
    wait_until_empty(&servers).await;
}
