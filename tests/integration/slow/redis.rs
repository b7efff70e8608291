//! What callers and operators see of late replies, and of a server that stays silent.

use std::pin::pin;
use std::time::Instant;

use futures_util::FutureExt as _;
use harness::{Cluster, Mode, Proxy, Server};
use tokio::time::sleep;
use tracing::Level;

use crate::support::{
    Capture, LONG_TTL, PATIENCE, TIMEOUT, connect, ms, take_turn, unprefixed, wait_until,
};

#[tokio::test]
async fn logs_a_slow_server_and_its_recovery_once() {
    let Some(events) = Capture::in_own_process().await else { return };
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    let locks = unprefixed().timeout(ms(300)).connect(proxy.url()).await.unwrap();
    proxy.to_client(Mode::Delay(ms(600)));
    for key in ["a", "b", "c"] {
        drop(locks.lock(key).wait(PATIENCE).await.unwrap());
    }
    proxy.to_client(Mode::Pass);
    wait_until("the recovery is logged", async || {
        let _ = locks.holder("a").await;
        events.containing("the server is no longer slow").len() == 1
    })
    .await;
    let [warning] = &events.containing("the server is slow")[..] else { panic!("{events:?}") };
    assert_eq!(warning.level, Level::WARN);
    assert!(warning.fields["server"].contains(&proxy.addr().to_string()), "{warning:?}");
    assert!(warning.fields.contains_key("delay"));
}

#[tokio::test]
async fn keeps_the_position_of_a_waiter_that_polls() {
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    let slow = unprefixed().connect(proxy.url() + "?protocol=resp2").await.unwrap();
    super::keeps_its_position(&slow, &proxy, &connect(server.url()).await).await;
}

#[tokio::test]
async fn finishes_a_listing_during_a_shutdown() {
    let server = Server::start().await;
    let (proxy, other) = (Proxy::start(server.addr()), connect(server.url()).await);
    let (locks, _held) = (connect(proxy.url()).await, other.lock("k").await.unwrap());
    proxy.to_client(Mode::Delay(ms(300)));
    let mut listing = pin!(locks.list(""));
    assert!(listing.as_mut().now_or_never().is_none());
    assert_eq!(tokio::join!(listing, locks.shutdown_within(PATIENCE)).0.unwrap().len(), 1);
}

/// The wait for a late reply is a part of the outage that a call tolerates, and does not come on top of it.
#[tokio::test]
async fn fails_each_kind_of_call_after_one_outage_limit() {
    let server = Server::start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    let _held = locks.lock("held").ttl(LONG_TTL).await.unwrap();
    let waiter = tokio::spawn(locks.lock("held").wait_forever().into_future());
    wait_until("it waits", async || locks.waiters("held").await.unwrap().unwrap().len() == 1).await;
    server.pause();
    let began = Instant::now();
    let (waiter, plain, once, keys) = tokio::join!(
        waiter,
        locks.lock("plain").wait_forever(),
        locks.lock("once").once(LONG_TTL).wait_forever(),
        locks.lock_all(["a", "b"]).wait_forever(),
    );
    for failed in [waiter.unwrap(), plain, once, keys] {
        assert!(failed.unwrap_err().is_unavailable());
    }
    assert!(began.elapsed() < TIMEOUT * 10, "{:?}", began.elapsed());
}

/// No lock is held and no other call is made, so only the request itself can make the manager look for a new master.
#[tokio::test]
async fn moves_a_waiting_request_to_the_next_master() {
    let cluster = Cluster::start().await;
    let locks = connect(cluster.url()).await;
    take_turn(locks.lock("k")).await;
    cluster.wait_until_healthy().await;
    sleep(TIMEOUT * 2).await; // the probes end a second after the last lock
    cluster.nodes()[cluster.owner("k").await].pause();
    take_turn(locks.lock("k").wait_forever()).await;
}

/// A slow reply extends the outage limit. The limit starts at 15 seconds (five timeouts), and the first call's
/// 5.5-second reply raises it to 26. The second call needs that extension, because the manager takes 22 seconds to
/// notice the silent connection and reconnect. The remaining 4 seconds are a margin for a busy machine.
#[tokio::test]
async fn repeats_a_call_whose_slow_connection_falls_silent() {
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    let locks = unprefixed().timeout(ms(3_000)).connect(proxy.url()).await.unwrap();
    proxy.to_client(Mode::Delay(ms(5_500)));
    let _measured = locks.lock("first").wait(PATIENCE).await.unwrap();
    proxy.forget_connections();
    drop(locks.lock("second").wait(PATIENCE * 2).await.unwrap());
}
