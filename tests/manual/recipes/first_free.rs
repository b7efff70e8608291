//! The recipe for the first free key of several, in `docs/reference/recipes.md`.

use std::cell::RefCell;
use std::time::Duration;

use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, key};
use tokio::time::sleep;

use crate::support::{IN_A_ROW, setup};

async fn print(shop: &Shop, locks: &LockManager, printers: &[u32]) -> Result<bool, Error> {
    for &printer in printers {
        let guard = match locks.lock(key!("printer:<printer>")).await {
            Err(error) if error.is_busy() => continue,
            other => other?,
        };
        let printed = guard.run(shop.print_label(printer)).await;
        let _ = guard.release().await; // after a drop, the next call could find this printer busy
        printed??; // a lost lock, or an error of the printer
        return Ok(true);
    }
    Ok(false) // all printers are busy
}

type Error = LockError;

#[derive(Default)]
struct Shop {
    used: RefCell<Vec<u32>>,
}

impl Shop {
    async fn print_label(&self, printer: u32) -> Result<(), Error> {
        self.used.borrow_mut().push(printer);
        sleep(Duration::from_millis(1)).await;
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn gives_each_call_its_own_printer_while_one_is_free() {
    let (locks, shop) = (LockManager::in_memory(), Shop::default());
    let call = || print(&shop, &locks, &[1, 2]);

    assert_eq!(tokio::try_join!(call(), call(), call()).unwrap(), (true, true, false));
    assert!(call().await.unwrap());

    assert_eq!(*shop.used.borrow(), [1, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn does_not_mistake_an_outage_for_busy_printers() {
    let (store, shop) = (TestStore::new(), Shop::default());
    store.disconnect();

    let error = print(&shop, &store.manager(), &[1, 2]).await.unwrap_err();

    assert!(error.is_unavailable(), "{error}");
}

#[tokio::test]
async fn finds_the_only_printer_free_after_each_label() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    for _ in 0..IN_A_ROW {
        assert!(print(&shop, &locks, &[1]).await.unwrap());
    }
}
