//! The recipe for going on while the store is down, in `docs/reference/recipes.md`.

use std::cell::Cell;
use std::time::Duration;

use lock_runtime::store::StoreError;
use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, key};
use tokio::time::{Instant, sleep};

use crate::support::{IN_A_ROW, setup};

async fn preview(shop: &Shop, locks: &LockManager, id: u64) -> Result<(), Error> {
    let request = || locks.lock(key!("preview:<id>"));
    let acquired = match request().await {
        Err(error) if error.is_busy() => request().wait(Duration::from_secs(10)).await,
        other => other,
    };
    match acquired {
        Ok(guard) => {
            let result = guard.run(shop.render_preview(id)).await;
            let _ = guard.release().await; // a failure is logged, and retried
            result?
        }
        // A refusal, such as a wrong password, is no outage. Going on would turn the lock off for good.
        Err(error @ LockError::Unavailable { source: StoreError::Refused(_), .. }) => {
            Err(error.into())
        }
        Err(error) if error.is_unavailable() => {
            tracing::warn!(%error, "going on without the lock");
            shop.render_preview(id).await
        }
        Err(error) => Err(error.into()),
    }
}

type Error = anyhow::Error;

const WORK: Duration = Duration::from_millis(10);

#[derive(Default)]
struct Shop {
    begun: Cell<u32>,
}

impl Shop {
    async fn render_preview(&self, _id: u64) -> Result<(), Error> {
        self.begun.set(self.begun.get() + 1);
        sleep(WORK).await;
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn works_at_once_while_the_store_is_down() {
    let (store, shop, start) = (TestStore::new(), Shop::default(), Instant::now());
    store.disconnect();

    preview(&shop, &store.manager(), 7).await.unwrap();

    assert_eq!((shop.begun.get(), start.elapsed()), (1, WORK));
}

#[tokio::test(start_paused = true)]
async fn takes_turns_while_the_store_is_up() {
    let (locks, shop, start) = (LockManager::in_memory(), Shop::default(), Instant::now());

    tokio::try_join!(preview(&shop, &locks, 7), preview(&shop, &locks, 7)).unwrap();

    assert!(start.elapsed() >= WORK * 2, "the calls have overlapped");
}

#[tokio::test(start_paused = true)]
async fn reports_a_loss_without_repeating_the_work() {
    let (store, shop) = (TestStore::new(), Shop::default());
    let locks = store.manager();
    let fault = async {
        sleep(WORK / 2).await;
        store.take_away("preview:7");
    };

    let (result, ()) = tokio::join!(preview(&shop, &locks, 7), fault);

    assert!(result.unwrap_err().downcast::<LockError>().unwrap().is_lost());
    assert_eq!(shop.begun.get(), 1);
}

#[tokio::test]
async fn renders_one_preview_after_another() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    for _ in 0..IN_A_ROW {
        preview(&shop, &locks, 7).await.unwrap();
    }
    assert_eq!(locks.stats().busy, 0);
    assert_eq!(u64::from(shop.begun.get()), IN_A_ROW);
}

#[tokio::test]
async fn takes_no_wrong_password_for_an_outage() {
    let (server, shop) = (harness::Server::start().await, Shop::default());
    let builder = LockManager::builder().key_prefix("lock:").timeout(harness::PATIENCE);
    let locks = builder.connect_lazy(server.url_as("app", "wrong")).unwrap();
    preview(&shop, &locks, 7).await.unwrap_err();
    assert_eq!(shop.begun.get(), 0);
}
