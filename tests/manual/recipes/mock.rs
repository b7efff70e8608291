//! The recipe for a mock of a locked method, in `docs/reference/recipes.md`.

use lock_runtime::{LockError, LockManager, redis_lock};

#[cfg_attr(test, mockall::automock)]
trait Orders {
    async fn pay(&self, id: u64) -> Result<u64, LockError>;
}

impl Orders for Shop {
    #[redis_lock(key = "order:<id>", ttl = "30s")]
    async fn pay(&self, id: u64) -> Result<u64, LockError> {
        Ok(id) // the work
    }
}

#[tokio::test]
async fn mock_needs_no_manager() {
    let mut orders = MockOrders::new();
    orders.expect_pay().returning(|_| Ok(4711));

    assert_eq!(orders.pay(7).await.unwrap(), 4711);
}

struct Shop;

#[tokio::test(start_paused = true)]
async fn implementation_takes_the_lock() {
    let locks = LockManager::in_memory();
    let _held = locks.lock("order:7").await.unwrap();

    assert!(locks.scope(Shop.pay(7)).await.unwrap_err().is_busy());
    assert_eq!(locks.scope(Shop.pay(8)).await.unwrap(), 8);
}
