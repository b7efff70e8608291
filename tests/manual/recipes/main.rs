//! The code that `docs/guide/recipes.md`, `docs/guide/webhook.md` and `docs/reference/recipes.md` quote.
//! A recipe that needs a fake of its own has a module, with its tests.

mod billing;
mod first_free;
mod guard;
mod jobs;
mod leader;
mod limit;
mod mock;
mod moving;
mod optional_key;
mod optional_store;
mod outage;
mod report;
mod rush;
mod settings;
mod shop;
mod support;
mod tests;
mod token;

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use lock_runtime::{LockError, LockManager, RunToEnd, key, redis_lock};

// The guide quotes only the imports above.
use futures_util::FutureExt as _;

use self::shop::{Error, Shop};

#[redis_lock(key = "order:<id>", ttl = "30s", wait = "5s", max_hold = "1m", on_cancel = "finish")]
async fn pay(State(shop): State<Shop>, Path(id): Path<u64>) -> Result<(), Error> {
    if !shop.is_paid(id).await? {
        shop.charge(format!("order:{id}:charge")).await?; // the idempotency key
        shop.mark_paid(id).await?;
    }
    Ok(())
}

fn routes(shop: Shop, locks: &LockManager) -> Router {
    Router::new().route("/pay/{id}", post(pay)).with_state(shop).layer(RunToEnd::new(locks))
}

#[redis_lock(keys = ["account:<from>", "account:<to>"], ttl = "30s", wait = "5s", max_hold = "1m", on_cancel = "finish")]
async fn transfer(shop: Shop, from: u64, to: u64) -> Result<(), Error> {
    shop.move_money(from, to).await
}

#[redis_lock(
    keys = cart.iter().map(|sku| key!("stock:<sku>")),
    ttl = "30s", wait = "5s", max_hold = "1m", on_cancel = "finish",
)]
async fn check_out(shop: Shop, cart: Vec<String>) -> Result<(), Error> {
    shop.reserve(&cart).await
}

#[derive(serde::Deserialize)]
struct Event {
    id: u64,
}

#[redis_lock(
    key = "webhook:<event.id>", ttl = "30s", wait = "5s", max_hold = "1m",
    once = "3d", done = Ok(()), on_cancel = "finish",
)]
async fn receive(shop: Shop, event: Event) -> Result<(), Error> {
    shop.apply_event(event.id).await
}

#[redis_lock(key = "export:<tenant>", ttl = "30s", permits = 3, or_else = over_limit)]
async fn export(State(shop): State<Shop>, Path(tenant): Path<String>) -> Response {
    shop.export(&tenant).await.into_response()
}

fn over_limit(error: LockError) -> Response {
    if error.is_busy() {
        (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "1")], "too many exports").into_response()
    } else {
        error.into_response()
    }
}

#[redis_lock(key = "catalogue", ttl = "30s", wait = "5s", shared)]
async fn browse(shop: Shop) -> Result<(), Error> {
    shop.read_catalogue().await
}

#[redis_lock(key = "catalogue", ttl = "30s", wait = "5s")]
async fn rebuild(shop: Shop) -> Result<(), Error> {
    shop.write_catalogue().await
}

async fn download(shop: Shop, locks: LockManager, id: u64) -> Result<Body, LockError> {
    let guard = locks.lock(key!("download:<id>")).max_hold(Duration::from_secs(600)).await?;
    Ok(Body::from_stream(guard.stream(shop.into_rows())))
}

#[redis_lock(key = "import", ttl = "30s", lease = lease)]
async fn import(mut next: impl FnMut() -> bool + Send + 'static) -> anyhow::Result<()> {
    let (lease, locks) = (lease.clone(), LockManager::current()?);
    let batches = move || {
        while !lease.is_lost() && next() {
            anyhow::ensure!(locks.stopping().now_or_never().is_none(), "shutting down");
        }
        Ok(())
    };
    tokio::task::spawn_blocking(batches).await?
}
