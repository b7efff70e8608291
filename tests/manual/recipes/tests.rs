//! Each recipe does what its page says.

use axum::body::{Body, to_bytes};
use axum::extract::{Path, State};
use axum::http::{Request, StatusCode};
use harness::{PATIENCE, eventually};
use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager};
use tokio::spawn;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tower::ServiceExt as _;

use super::shop::{Error, Shop};
use super::{
    Event, browse, check_out, download, export, import, rebuild, receive, routes, transfer,
};
use crate::support::{IN_A_ROW, setup};

async fn wait_for_waiter(locks: &LockManager, key: &str) {
    eventually("a call waits", PATIENCE, async || {
        locks.inspect(key).await.unwrap().is_some_and(|lock| !lock.waiters.is_empty())
    })
    .await;
}

async fn finish(shop: &Shop, calls: impl IntoIterator<Item = JoinHandle<Result<(), Error>>>) {
    shop.open();
    for call in calls {
        timeout(PATIENCE, call).await.unwrap().unwrap().unwrap();
    }
}

#[tokio::test]
async fn charges_once_when_a_dropped_request_is_retried() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    let request = || Request::post("/pay/7").body(Body::empty()).unwrap();
    let send = || spawn(locks.scope(routes(shop.clone(), &locks).oneshot(request())));
    let first = send();
    shop.wait_for_steps(1).await;
    first.abort();
    first.await.unwrap_err();

    let retry = send();
    wait_for_waiter(&locks, "order:7").await;
    shop.open();

    assert_eq!(retry.await.unwrap().unwrap().status(), StatusCode::OK);
    assert_eq!(shop.steps(), ["order:7:charge", "paid 7"]);
}

#[tokio::test]
async fn transfers_in_both_directions_and_to_the_same_account() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    let calls = [(1, 2), (2, 1), (3, 3)];
    let calls = calls.map(|(from, to)| spawn(locks.scope(transfer(shop.clone(), from, to))));
    wait_for_waiter(&locks, "account:1").await;
    shop.wait_for_steps(2).await;
    finish(&shop, calls).await;
    assert_eq!(shop.steps().len(), 3);
}

#[tokio::test]
async fn queues_only_carts_that_share_an_item() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    let carts = [["cup", "tea"], ["pot", "tea"], ["jam", "jam"]];
    let carts = carts.map(|cart| cart.map(String::from).to_vec());
    let calls = carts.map(|cart| spawn(locks.scope(check_out(shop.clone(), cart))));
    wait_for_waiter(&locks, "stock:tea").await;
    shop.wait_for_steps(2).await;
    finish(&shop, calls).await;
    assert_eq!(shop.steps().len(), 3);
}

#[tokio::test]
async fn acknowledges_all_deliveries_and_applies_one() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    let deliver = |id| spawn(locks.scope(receive(shop.clone(), Event { id })));
    let together = [1, 1].map(deliver);
    wait_for_waiter(&locks, "webhook:1").await;
    finish(&shop, together).await;
    finish(&shop, [1, 2].map(deliver)).await;
    assert_eq!(shop.steps(), ["event 1", "event 2"]);
}

#[tokio::test]
async fn runs_readers_together_and_then_the_writer() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    let [first, second] = [(); 2].map(|()| spawn(locks.scope(browse(shop.clone()))));
    shop.wait_for_steps(2).await;
    let writer = spawn(locks.scope(rebuild(shop.clone())));
    wait_for_waiter(&locks, "catalogue").await;
    finish(&shop, [first, second, writer]).await;
    assert_eq!(shop.steps(), ["read", "read", "write"]);
}

#[tokio::test]
async fn holds_the_lock_until_the_download_ends() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    let body = spawn(to_bytes(download(shop.clone(), locks.clone(), 7).await.unwrap(), 100));
    shop.wait_for_steps(1).await;
    assert!(locks.lock("download:7").await.unwrap_err().is_busy());
    shop.open();
    assert_eq!(body.await.unwrap().unwrap(), "row");
    locks.lock("download:7").wait(PATIENCE).await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn stops_the_importing_thread_at_a_loss() {
    let (store, (row, mut rows)) = (TestStore::new(), mpsc::channel(1));
    let call = spawn(store.manager().scope(import(move || row.blocking_send(()).is_ok())));
    rows.recv().await.unwrap();

    store.take_away("import");

    let result = timeout(PATIENCE, call).await.unwrap().unwrap();
    assert!(result.unwrap_err().downcast::<LockError>().unwrap().is_lost());
    timeout(PATIENCE, async { while rows.recv().await.is_some() {} })
        .await
        .expect("the thread ends");
}

#[tokio::test]
async fn begins_no_batch_during_a_shutdown() {
    let ((_server, locks), (report, mut begun)) = (setup().await, mpsc::unbounded_channel());
    let (finish, mut finished) = mpsc::unbounded_channel();
    let batch = move || report.send(()).is_ok() && finished.blocking_recv().is_some();
    let call = spawn(locks.scope(import(batch)));
    begun.recv().await.unwrap();

    let finish_batch = async {
        locks.stopping().await;
        finish.send(()).unwrap();
        assert!(begun.recv().await.is_none(), "another batch has begun");
    };
    tokio::join!(locks.shutdown_within(PATIENCE), finish_batch);

    assert_eq!(call.await.unwrap().unwrap_err().to_string(), "shutting down");
}

#[tokio::test]
async fn serves_one_caller_again_and_again() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    shop.open();
    let calls = async {
        for id in 0..IN_A_ROW {
            let request = Request::post("/pay/7").body(Body::empty()).unwrap();
            let paid = routes(shop.clone(), &locks).oneshot(request).await.unwrap();
            assert_eq!(paid.status(), StatusCode::OK);
            transfer(shop.clone(), 1, 1).await.unwrap();
            check_out(shop.clone(), vec!["tea".into()]).await.unwrap();
            receive(shop.clone(), Event { id }).await.unwrap();
            let exported = export(State(shop.clone()), Path("acme".into())).await;
            assert_eq!(exported.status(), StatusCode::OK);
            browse(shop.clone()).await.unwrap();
            rebuild(shop.clone()).await.unwrap();
            import(|| false).await.unwrap();
        }
        // On their own, so that no other call gives a release the time to finish.
        for _ in 0..IN_A_ROW {
            let body = download(shop.clone(), locks.clone(), 7).await.unwrap();
            assert_eq!(to_bytes(body, 100).await.unwrap(), "row");
        }
    };
    locks.scope(calls).await;
}
