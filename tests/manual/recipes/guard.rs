//! The guard, as the README shows it.

use lock_runtime::{LockError, LockManager, key};

use crate::support::{IN_A_ROW, setup};

async fn pay(locks: &LockManager, id: u64) -> Result<String, LockError> {
    let guard = locks.lock(key!("order:<id>")).await?;
    let result = guard.run(charge(id)).await; // stops `charge` if the lock is lost
    guard.release().await?; // also after a failure, because a drop only begins the release
    result
}

async fn charge(id: u64) -> String {
    tokio::task::yield_now().await;
    format!("order {id} is paid")
}

#[tokio::test]
async fn holds_the_lock_around_a_block() {
    let locks = LockManager::in_memory();

    let (first, second) = tokio::join!(biased; pay(&locks, 7), pay(&locks, 7));

    assert_eq!(first.unwrap(), "order 7 is paid");
    assert!(second.unwrap_err().is_busy());
    assert_eq!(locks.holder("order:7").await.unwrap(), None);
}

#[tokio::test]
async fn finds_the_order_free_after_each_payment() {
    let (_server, locks) = setup().await;
    for _ in 0..IN_A_ROW {
        assert_eq!(pay(&locks, 7).await.unwrap(), "order 7 is paid");
    }
}
