//! `POST /webhooks/supplier`: the supplier reports new stock, and may send each event several times.

use axum::Json;
use axum::extract::State;
use lock_runtime::redis_lock;
use serde::Deserialize;

use crate::database::Database;
use crate::error::AppError;

#[derive(Debug, Deserialize)]
pub(crate) struct Event {
    id: String,
    sku: String,
    count: u32,
}

/// Books each event once. A duplicate gets a 200 as well, so that the supplier stops sending it.
///
/// The records are in the store of the locks, so `--reset` leaves them alone.
#[redis_lock(
    key = "webhook:<event.id>", ttl = "10s", wait = "10s", max_hold = "1m",
    once = "3d", done = Ok(()), on_cancel = "finish",
)]
pub(crate) async fn receive(
    State(database): State<Database>,
    Json(event): Json<Event>,
) -> Result<(), AppError> {
    receive_unlocked(State(database), Json(event)).await
}

/// Without `once`, each duplicate adds to the stock, even under a lock.
pub(crate) async fn receive_unlocked(
    State(database): State<Database>,
    Json(event): Json<Event>,
) -> Result<(), AppError> {
    let restock = "UPDATE products SET remaining = remaining + ? WHERE sku = ?";
    match database.run(move |sql| sql.execute(restock, (event.count, event.sku))).await? {
        0 => Err(AppError::NotFound),
        _ => Ok(()),
    }
}
