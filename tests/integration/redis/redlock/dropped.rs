//! Calls that are dropped while their requests wait to be sent.

use crate::support::{Group, PATIENCE, poll_once};

#[tokio::test]
async fn sends_no_release_for_a_call_that_sent_nothing() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    let log = group.servers[0].log();

    // The runtime has one thread, so the requests behind the first wait until this task yields.
    let mut calls = ["a", "b", "c", "unsent"].map(|key| Box::pin(locks.lock(key).into_future()));
    for call in &mut calls {
        poll_once(call.as_mut()).await;
    }
    drop(calls);
    locks.shutdown_within(PATIENCE).await;

    group.wait_until_empty(PATIENCE).await;
    log.settle().await;
    assert_eq!(log.count(|entry| entry.has("unsent")), 0, "{:#?}", log.commands_on("unsent"));
}
