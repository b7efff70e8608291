//! The recipe for an error type of `error-stack`, in `docs/reference/recipes.md`.

use std::cell::RefCell;
use std::io;

use error_stack::{Report, ResultExt as _};
use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::task::yield_now;

use crate::support::{IN_A_ROW, setup};

#[derive(Debug, thiserror::Error)]
#[error("the order was not paid")]
struct PayError;

#[redis_lock(key = "order:<id>", ttl = "30s", or_else = lock_failed)]
async fn pay(shop: &Shop, id: u64) -> Result<(), Report<PayError>> {
    shop.charge(id).await.change_context(PayError)
}

fn lock_failed<T>(error: LockError) -> Result<T, Report<PayError>> {
    Err(Report::new(error).change_context(PayError))
}

#[derive(Default)]
struct Shop {
    charged: RefCell<Vec<u64>>,
}

impl Shop {
    async fn charge(&self, id: u64) -> io::Result<()> {
        yield_now().await;
        self.charged.borrow_mut().push(id);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn keeps_the_lock_error_in_the_report() {
    let (locks, shop) = (LockManager::in_memory(), Shop::default());
    let _held = locks.lock("order:7").await.unwrap();

    let report = locks.scope(pay(&shop, 7)).await.unwrap_err();
    locks.scope(pay(&shop, 8)).await.unwrap();

    assert!(report.downcast_ref::<LockError>().is_some_and(LockError::is_busy), "{report:?}");
    assert_eq!(*shop.charged.borrow(), [8]);
}

#[tokio::test]
async fn serves_one_caller_again_and_again() {
    let ((_server, locks), shop) = (setup().await, Shop::default());

    for _ in 0..IN_A_ROW {
        locks.scope(pay(&shop, 7)).await.unwrap();
    }

    assert_eq!(shop.charged.borrow().len() as u64, IN_A_ROW);
}
