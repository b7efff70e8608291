//! The first of two hosts is silent. Both lead to one server, so the second accepts writes without a promotion.

use futures_util::FutureExt as _;
use harness::{Mode, Postgres, Proxy};
use lock_runtime::LockManager;

use super::{OtherRuntime, call, two_ways_to};
use crate::support::{LONG_TTL, PATIENCE, ms};

async fn start() -> (Postgres, [Proxy; 2], LockManager) {
    let server = Postgres::start().await;
    // Installs the schema, so that no handshake through the first host is slow.
    LockManager::connect(server.url()).await.unwrap();
    let (proxies, hosts) = two_ways_to(server.addr());
    let url = format!("postgres://postgres@{hosts}/postgres?target_session_attrs=read-write");
    proxies[1].refuse();
    let locks = LockManager::builder().timeout(ms(2_000)).connect(url).await.unwrap();
    (server, proxies, locks)
}

/// Silences the first host, and lets the manager find that out.
async fn silence([first, second]: &[Proxy; 2], locks: &LockManager) {
    second.accept();
    first.both_ways(Mode::Hold);
    call(locks, "move").await.unwrap();
}

#[tokio::test]
async fn moves_its_subscription_away_from_the_silent_host() {
    let (_server, proxies, locks) = start().await;
    let held = locks.lock("held").ttl(LONG_TTL).await.unwrap();
    let listening = proxies[0].until_sent("pg_notify");
    let waiter = tokio::spawn(locks.lock("held").ttl(LONG_TTL).wait(LONG_TTL).into_future());
    listening.await;
    // By the end of a further call, the notification that tests the subscription has arrived.
    call(&locks, "other").await.unwrap();

    let listening = proxies[1].until_sent("LISTEN");
    silence(&proxies, &locks).await;
    listening.await;
    held.release().await.unwrap();
    tokio::time::timeout(PATIENCE, waiter)
        .await
        .unwrap()
        .unwrap()
        .unwrap()
        .release()
        .await
        .unwrap();
}

#[tokio::test]
async fn moves_all_runtimes_away_from_the_silent_host() {
    let (_server, proxies, locks) = start().await;
    let runtime = OtherRuntime::new();
    runtime.call(&locks, "warm").await;
    silence(&proxies, &locks).await;
    let sent = proxies[0].until_sent("second-runtime");
    runtime.call(&locks, "second-runtime").await;
    assert!(sent.now_or_never().is_none(), "the call was sent to the silent host");
}

#[tokio::test]
async fn gives_the_silent_host_no_head_start() {
    let (_server, proxies, locks) = start().await;
    silence(&proxies, &locks).await;
    // With a head start, the first host would now be fast enough that the second is never tried.
    proxies[0].both_ways(Mode::Delay(ms(50)));
    let sent = proxies[1].until_sent("new-runtime");
    OtherRuntime::new().call(&locks, "new-runtime").await;
    sent.await;
}
