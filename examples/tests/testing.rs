//! Tests of a handler with a lock, as `docs/guide/testing.md` shows them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{Request, StatusCode};
use axum::response::Response;
use axum::routing::post;
use lock_runtime::testing::{History, TestStore};
use lock_runtime::{LockError, redis_lock};
use tokio::time::sleep;
use tower::ServiceExt as _;

/// The fake of a payment provider, which takes a second for each charge.
#[derive(Debug, Clone, Default)]
struct Provider {
    history: History,
    charged: Arc<AtomicU32>,
}

impl Provider {
    async fn charge(&self, subject: String) {
        let _work = self.history.begin(subject);
        sleep(Duration::from_secs(1)).await;
        self.charged.fetch_add(1, Ordering::Relaxed);
    }

    fn charged(&self) -> u32 {
        self.charged.load(Ordering::Relaxed)
    }
}

#[redis_lock(key = "coupon:<id>", ttl = "30s", wait = "5s")]
async fn sell(State(provider): State<Provider>, Path(id): Path<u32>) -> Result<(), LockError> {
    provider.charge(format!("coupon {id}")).await;
    Ok(())
}

/// Sends a request for a coupon to an instance of the service.
async fn grab(store: &TestStore, provider: &Provider) -> Response {
    let app = Router::new().route("/coupons/{id}", post(sell)).with_state(provider.clone());
    let request = Request::post("/coupons/7").body(Body::empty()).unwrap();
    store.manager().scope(app.oneshot(request)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn busy_answers_409() {
    let (store, provider) = (TestStore::new(), Provider::default());
    let _held = store.peer().manager().lock("coupon:7").await.unwrap();

    let response = grab(&store, &provider).await;

    assert_eq!(response.status(), StatusCode::CONFLICT);
}

#[tokio::test(start_paused = true)]
async fn loss_answers_503() {
    let (store, provider) = (TestStore::new(), Provider::default());
    let fault = async {
        sleep(Duration::from_millis(100)).await;
        store.take_away("coupon:7");
    };

    let (response, ()) = tokio::join!(grab(&store, &provider), fault);

    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test(start_paused = true)]
async fn two_requests_do_not_overlap() {
    let (store, provider) = (TestStore::new(), Provider::default());
    let other_instance = store.peer();

    tokio::join!(grab(&store, &provider), grab(&other_instance, &provider));

    provider.history.assert_exclusive();
    assert_eq!(provider.charged(), 2);
}

/// The page says what `loss_answers_503` would show on a real server.
#[tokio::test]
async fn loss_on_redis_answers_503_after_the_charge() {
    let (redis, provider) = (harness::Server::start().await, Provider::default());
    let builder =
        lock_runtime::LockManager::builder().key_prefix("lock:").timeout(harness::PATIENCE);
    let locks = builder.connect(redis.url()).await.unwrap();
    let mut connection = redis.connection().await;
    let app = Router::new().route("/coupons/{id}", post(sell)).with_state(provider.clone());
    let request = Request::post("/coupons/7").body(Body::empty()).unwrap();
    let mut response = std::pin::pin!(locks.scope(app.oneshot(request)));
    let has_begun = async || provider.history.count("coupon 7") == 1;
    tokio::select! {
        _ = &mut response => panic!("the request has ended before the loss"),
        () = harness::eventually("the charge begins", harness::PATIENCE, has_begun) => {}
    }

    harness::run(&mut connection, "DEL lock:coupon:7").await;

    assert_eq!(response.await.unwrap().status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(provider.charged(), 1);
}

/// The fake of a provider that skips a charge whose idempotency key it has seen.
#[derive(Clone, Default)]
struct Bank(Arc<std::sync::Mutex<Vec<Option<String>>>>);

impl Bank {
    fn charge(&self, key: Option<String>) {
        let mut charges = self.0.lock().unwrap();
        if key.is_none() || !charges.contains(&key) {
            charges.push(key);
        }
    }
}

#[redis_lock(key = "bill:<id>", ttl = "30s", wait = "1m", once = "7d", done = Ok(()), on_cancel = "finish")]
async fn bill(bank: Bank, id: u32) -> Result<(), LockError> {
    bank.charge(Some(format!("bill:{id}"))); // with `None`, the test fails
    sleep(Duration::from_secs(1)).await; // the reply is on its way
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn charges_once_despite_a_crash() {
    let (store, bank) = (TestStore::new(), Bank::default());
    let crash = async {
        sleep(Duration::from_millis(100)).await;
        store.crash();
    };

    let (first, ()) = tokio::join!(store.manager().scope(bill(bank.clone(), 7)), crash);
    store.peer().manager().scope(bill(bank.clone(), 7)).await.unwrap();

    assert!(first.unwrap_err().is_lost());
    assert_eq!(bank.0.lock().unwrap().len(), 1);
}
