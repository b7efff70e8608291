//! A lock without a fence, which the votes alone grant.

use redis::AsyncTypedCommands as _;

use crate::support::{FENCE_KEY, Group, SHORTLY};

#[tokio::test]
async fn takes_one_request_and_no_counter() {
    let mut group = Group::start(3).await;
    let (locks, others) = (group.connect().await, group.connect().await);
    // With the third server dead, each grant needs both of the others.
    group.servers[2].kill();
    let log = group.servers[0].log().without_renewals();

    let guard = locks.lock("k").ttl(SHORTLY * 6).await.unwrap();

    log.settle().await;
    assert_eq!(log.count(|entry| entry.is("GET") && entry.has("k")), 1, "{:?}", log.entries());
    assert_eq!(group.redis[0].get(FENCE_KEY).await.unwrap(), None);
    assert!(others.lock("k").await.unwrap_err().is_busy());
    assert!(others.lock("k").fenced().await.unwrap_err().is_busy());
    guard.release().await.unwrap();
}
