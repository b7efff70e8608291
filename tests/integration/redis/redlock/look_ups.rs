//! Look-ups of locks while a server is missing.

use harness::run;
use tokio::time::timeout;

use crate::support::{Group, PATIENCE, unprefixed};

#[tokio::test]
async fn lists_locks_without_waiting_for_a_silent_server() {
    let mut group = Group::start(3).await;
    let locks = unprefixed().timeout(PATIENCE * 3).connect(group.url()).await.unwrap();
    let _guard = locks.lock("k").await.unwrap();
    group.wait_until_held_on("k", 3).await;
    group.servers[0].pause();
    assert_eq!(timeout(PATIENCE, locks.list("")).await.unwrap().unwrap().len(), 1);
    assert_eq!(timeout(PATIENCE, locks.holder("free")).await.unwrap().unwrap(), None);
}

#[tokio::test]
async fn reports_a_holder_whose_majority_includes_a_dead_server() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    let _guard = locks.lock("k").await.unwrap();
    group.wait_until_held_on("k", 3).await;
    run(&mut group.redis[0], "DEL k").await;
    group.servers[1].kill();
    assert!(locks.holder("k").await.unwrap().is_some());
}
