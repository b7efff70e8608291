//! Connections that are slow or not needed.

use std::time::Duration;

use harness::{Mode, eventually};
use tokio::time::sleep;

use super::server::{Server, on_both};
use crate::support::{SOON, ms};

on_both!(
    accepts_slow_replies_within_the_timeout,
    #[ignore = "nightly: sessions are kept for a minute"]
    nightly_idle_manager_sends_nothing,
);

async fn accepts_slow_replies_within_the_timeout(server: &Server) {
    let (proxy, locks) = server.connect_by_proxy().await;
    let guard = locks.lock("held").ttl(SOON).await.unwrap();
    proxy.both_ways(Mode::Delay(ms(200)));
    locks.lock("k").ttl(SOON).await.unwrap().release().await.unwrap();
    guard.run(sleep(SOON)).await.unwrap();
    guard.release().await.unwrap();
}

async fn nightly_idle_manager_sends_nothing(server: &Server) {
    let (proxy, locks) = server.connect_by_proxy().await;
    locks.lock("k").ttl(SOON).await.unwrap().release().await.unwrap();
    eventually("the manager is silent", Duration::from_secs(100), async || {
        let before = proxy.sent_by_clients();
        sleep(SOON * 3).await;
        proxy.sent_by_clients() == before
    })
    .await;
    locks.lock("k").ttl(SOON).await.unwrap().release().await.unwrap();
}
