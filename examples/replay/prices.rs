//! `GET` and `PUT /prices/{item}`: a price that is slow to load, and is cached for all instances.

use axum::Json;
use axum::extract::{Path, State};
use lock_runtime::{LockManager, key, redis_lock};

use crate::services::{Error, Services};

#[redis_lock(
    key = "price:v1:<item>", ttl = "5s", wait = "30s", once = "10m", replay,
    done = services.load_price(item).await,
)]
async fn price(services: &Services, item: u64) -> Result<u64, Error> {
    services.load_price(item).await
}

#[redis_lock(key = "price:v1:<item>", ttl = "5s", wait = "30s")]
async fn change_price(services: &Services, item: u64, cents: u64) -> Result<(), Error> {
    LockManager::current()?.forget(key!("price:v1:<item>")).await?;
    services.save_price(item, cents).await
}

pub(crate) async fn get(
    State(services): State<Services>,
    Path(item): Path<u64>,
) -> Result<Json<u64>, Error> {
    price(&services, item).await.map(Json)
}

pub(crate) async fn put(
    State(services): State<Services>,
    Path(item): Path<u64>,
    Json(cents): Json<u64>,
) -> Result<(), Error> {
    change_price(&services, item, cents).await
}
