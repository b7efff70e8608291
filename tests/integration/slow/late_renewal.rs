//! A renewal whose reply comes after the lease has run out is logged as failed.
//!
//! ZooKeeper has no test here. Its session drops a silent connection before the lease runs out, so the renewal fails
//! with an ordinary error.

use std::net::SocketAddr;

use harness::{Etcd, Mode, Postgres, Proxy, Server};
use tokio::time::sleep;

use crate::support::{Capture, PATIENCE, ms, unprefixed, wait_until};

/// With so long a timeout, no request fails, so only the late reply can lead to the warning.
async fn logs_a_late_reply(events: Capture, url_prefix: &str, server: SocketAddr) {
    let proxy = Proxy::start(server);
    let url = format!("{url_prefix}{}", proxy.addr());
    let locks = unprefixed().timeout(PATIENCE).connect(url).await.unwrap();
    let held = locks.lock("k").ttl(ms(6_000)).await.unwrap();
    proxy.to_client(Mode::Hold);
    assert!(held.run(sleep(PATIENCE)).await.unwrap_err().is_lost());

    proxy.to_client(Mode::Pass);

    let warnings = || events.containing("renewal failed, will be retried");
    wait_until("the renewal is logged", async || !warnings().is_empty()).await;
    let [warning] = &warnings()[..] else { panic!("{events:?}") };
    assert!(warning.fields["error"].contains("after the lease had run out"), "{warning:?}");
}

#[tokio::test]
async fn logs_a_late_reply_of_redis() {
    let Some(events) = Capture::in_own_process().await else { return };
    let server = Server::start().await;
    logs_a_late_reply(events, "redis://", server.addr()).await;
}

#[tokio::test]
async fn logs_a_late_reply_of_postgres() {
    let Some(events) = Capture::in_own_process().await else { return };
    let server = Postgres::start().await;
    logs_a_late_reply(events, "postgres://postgres@", server.addr()).await;
}

#[tokio::test]
async fn logs_a_late_reply_of_etcd() {
    let Some(events) = Capture::in_own_process().await else { return };
    let server = Etcd::start_alone(&[]).await;
    logs_a_late_reply(events, "etcd://", server.addr(0)).await;
}
