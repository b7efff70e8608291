//! Connections that are slow or not needed.

use std::time::Duration;

use harness::{Mode, eventually};
use tokio::time::sleep;

use super::server::{Server, on_both};
use crate::support::{PATIENCE, RENEWED_TTL, ms, take_turn};

on_both!(
    accepts_slow_replies_within_the_timeout,
    reports_no_loss_if_min_hold_ends_during_the_release,
    #[ignore = "nightly: sessions are kept for a minute"]
    nightly_idle_manager_sends_nothing,
);

async fn accepts_slow_replies_within_the_timeout(server: &Server) {
    let (proxy, locks) = server.connect_by_proxy().await;
    let guard = locks.lock("held").ttl(ms(10_000)).await.unwrap();
    proxy.both_ways(Mode::Delay(ms(500))); // the timeout is 2.5 seconds
    take_turn(locks.lock("k").ttl(ms(10_000))).await;
    guard.run(sleep(ms(10_000))).await.unwrap();
    guard.release().await.unwrap();
}

/// In etcd, the release takes two requests. The deletion at the end of `min_hold` takes one, and must not pass them.
async fn reports_no_loss_if_min_hold_ends_during_the_release(server: &Server) {
    let (proxy, locks) = server.connect_by_proxy().await;
    // This makes the manager's thread connect. If it had to do so behind the delay, its deletion could never overtake
    // the release, and the test would pass without the rule.
    take_turn(locks.lock("k").min_hold(ms(300))).await;
    let guard = locks.lock("k").wait(PATIENCE).min_hold(ms(300)).await.unwrap();
    proxy.to_client(Mode::Delay(ms(1_000)));
    guard.release().await.unwrap();
    proxy.to_client(Mode::Pass);
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}

async fn nightly_idle_manager_sends_nothing(server: &Server) {
    let (proxy, locks) = server.connect_by_proxy().await;
    take_turn(locks.lock("k").ttl(RENEWED_TTL)).await;
    eventually("the manager is silent", Duration::from_secs(100), async || {
        let before = proxy.sent_by_clients();
        sleep(ms(15_000)).await;
        proxy.sent_by_clients() == before
    })
    .await;
    take_turn(locks.lock("k").ttl(RENEWED_TTL)).await;
}
