//! The guard, as the README shows it.

use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, key};

use crate::support::{IN_A_ROW, setup};

async fn pay(locks: &LockManager, id: u64) -> Result<String, LockError> {
    let guard = locks.lock(key!("order:<id>")).await?;
    let result = guard.run(charge(id)).await; // stops `charge` if the lock is lost
    // Release even if `charge` has failed, because dropping the guard only begins the release.
    match guard.release().await {
        Err(error) if error.is_lost() => Err(error),
        _ => result, // if the store is down, the release is retried in the background
    }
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

#[tokio::test(start_paused = true)]
async fn keeps_the_receipt_if_the_store_goes_down() {
    let store = TestStore::new();
    let locks = store.manager();
    let outage = async {
        store.assert_locked("order:7");
        store.disconnect();
    };

    let (receipt, ()) = tokio::join!(biased; pay(&locks, 7), outage);

    assert_eq!(receipt.unwrap(), "order 7 is paid");
}
