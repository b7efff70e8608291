//! The fence counters of the servers.

use lock_runtime::{LockError, LockManager};
use redis::AsyncTypedCommands as _;
use tokio::time::sleep;

use crate::support::{FENCE_KEY, Group, PATIENCE, connect, draw_fence, ms};

async fn fence(locks: &LockManager) -> u64 {
    draw_fence(locks.lock("k").wait(PATIENCE)).await.get()
}

/// As behind proxies whose servers restart from snapshots.
#[tokio::test]
async fn grows_fences_when_the_counters_go_back() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    let (saved, last) = (fence(&locks).await, fence(&locks).await);
    sleep(ms(1_000)).await; // the votes follow the clock in whole seconds
    for redis in &mut group.redis {
        redis.set(FENCE_KEY, saved).await.unwrap();
    }
    assert!(fence(&locks).await > last);
}

#[tokio::test]
async fn continues_above_the_legacy_counter_of_a_majority() {
    const AHEAD: u64 = 1 << 52;
    let mut group = Group::start(3).await;
    for redis in &mut group.redis[1..] {
        redis.set("lock-runtime:fence", AHEAD).await.unwrap();
    }
    assert!(fence(&group.connect().await).await > AHEAD);
}

#[tokio::test]
async fn leaves_no_counter_of_a_check() {
    let mut group = Group::start(3).await;
    let locks = connect(group.url()).await;
    for _ in 0..20 {
        locks.check().await.unwrap();
    }
    for redis in &mut group.redis {
        let counters = redis.keys("lock-runtime:fence:{[0-9]*}").await.unwrap();
        assert!(counters.is_empty(), "{counters:?}");
    }
}

#[tokio::test]
async fn refuses_a_lock_with_the_name_of_a_helper_key() {
    let group = Group::start(3).await;
    let locks = group.connect().await;
    for key in [FENCE_KEY, "lock-runtime:fence:durable-since"] {
        let error = locks.lock(key).await.unwrap_err();
        assert!(matches!(error, LockError::InvalidKey { .. }), "{error}");
    }
}
