//! Waiters without push messages, which poll and are still served in order.

use harness::{Server, eventually, run};
use tokio::task::JoinSet;
use tracing::Level;

use crate::support::{
    Capture, LONG, SHORTLY, assert_polling_waiter_is_served, count_keys, grants_in_order,
    last_poll_interval, setup, unprefixed, wait_for_waiters,
};

/// Checks that eight waiters are served in order of arrival, and that one warning gives the reason
/// for the delay.
async fn assert_served_in_order(server: &Server, url: String, why: &str) {
    const WAITERS: usize = 8;
    let capture = Capture::install();
    let locks = unprefixed().connect(url).await.unwrap();
    let (log, mut redis) = (server.log(), server.connection().await);
    let guard = locks.lock("k").await.unwrap();
    let turns: JoinSet<()> = (0..WAITERS)
        .map(|_| {
            let request = locks.lock("k").wait(LONG);
            async { request.await.unwrap().release().await.unwrap() }
        })
        .collect();
    wait_for_waiters(&mut redis, "k", WAITERS).await;
    // Each waiter has to poll: after 100 ms, and 60 ms later for each one ahead of it. With messages, it would be a second.
    let polls_often = async || last_poll_interval(&mut redis, "k").await < 600;
    eventually("the waiters poll often", SHORTLY, polls_often).await;
    guard.release().await.unwrap();
    turns.join_all().await;

    log.settle().await;
    assert_eq!(grants_in_order(&log, "k").len(), 1 + WAITERS);
    assert_eq!(count_keys(&mut redis).await, 0);
    let warnings = capture.containing("waiters poll, because push messages do not arrive");
    assert_eq!(warnings.len(), 1, "{warnings:#?}");
    assert_eq!(warnings[0].level, Level::WARN);
    assert!(warnings[0].message().contains(why), "{warnings:?}");
}

#[tokio::test]
async fn serves_waiters_with_resp2_in_order() {
    if !harness::in_own_process().await {
        return;
    }
    let server = Server::start().await;
    let url = format!("{}/?protocol=resp2", server.url());
    assert_served_in_order(&server, url, "RESP2").await;
}

#[tokio::test]
async fn serves_waiters_without_subscribe_permission_in_order() {
    if !harness::in_own_process().await {
        return;
    }
    let server = Server::start().await;
    let mut redis = server.connection().await;
    run(&mut redis, "ACL SETUSER app on >pass ~* &* +@all -subscribe").await;
    assert_served_in_order(&server, server.url_as("app", "pass"), "subscribe").await;
}

#[tokio::test]
async fn serves_waiters_without_publish_permission_in_order() {
    if !harness::in_own_process().await {
        return;
    }
    let server = Server::start().await;
    let mut redis = server.connection().await;
    run(&mut redis, "ACL SETUSER app on >pass ~* &* +@all -publish").await;
    assert_served_in_order(&server, server.url_as("app", "pass"), "cannot PUBLISH").await;
}

#[tokio::test]
async fn serves_a_waiter_with_resp2_on_a_hot_key() {
    let (server, notified, _) = setup().await;
    let polling = unprefixed().connect(format!("{}/?protocol=resp2", server.url())).await.unwrap();
    assert_polling_waiter_is_served(&notified, &polling).await;
}

/// Kvrocks, with which the nightly checks run this, still reports the expiry of a hash that has lost its last field.
#[tokio::test]
async fn joins_a_queue_that_the_last_waiter_has_left() {
    let (_server, locks, mut redis) = setup().await;
    let _held = locks.lock("k").await.unwrap();
    for _ in 0..2 {
        let waiter = tokio::spawn(locks.lock("k").wait(SHORTLY * 6).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        waiter.abort();
        wait_for_waiters(&mut redis, "k", 0).await;
    }
}
