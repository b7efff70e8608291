//! `POST /cart/checkout` with `{"tea": 2, "cup": 1}`: sells all products of a cart, or none.

use std::collections::HashMap;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use lock_runtime::{key, redis_lock};

use crate::call_another_service;
use crate::database::Database;
use crate::error::AppError;

/// A number of pieces for each product.
type Pieces = HashMap<String, u32>;

/// Locks each product of the cart. Carts with the same products in another order do not deadlock.
#[redis_lock(keys = cart.keys().map(|sku| key!("stock:<sku>")), ttl = "10s", wait = "10s", max_hold = "1m", on_cancel = "finish")]
pub(crate) async fn check_out(
    State(database): State<Database>,
    Json(cart): Json<Pieces>,
) -> Result<StatusCode, AppError> {
    check_out_unlocked(State(database), Json(cart)).await
}

/// Without the locks, overlapping carts all find the last piece in stock.
pub(crate) async fn check_out_unlocked(
    State(database): State<Database>,
    Json(cart): Json<Pieces>,
) -> Result<StatusCode, AppError> {
    let Json(stock) = products(State(database.clone())).await?;
    for (sku, count) in &cart {
        if *stock.get(sku).ok_or(AppError::NotFound)? < i64::from(*count) {
            return Err(AppError::SoldOut);
        }
    }

    call_another_service().await; // Can the cart be shipped?

    let deduct = "UPDATE products SET remaining = remaining - ?2 WHERE sku = ?1";
    database
        .run(move |sql| cart.iter().try_for_each(|line| sql.execute(deduct, line).map(drop)))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /products`: the stock of each product, below zero if it is overdrawn.
pub(crate) async fn products(
    State(database): State<Database>,
) -> Result<Json<HashMap<String, i64>>, AppError> {
    let stock = database.run(|sql| {
        let mut all = sql.prepare("SELECT sku, remaining FROM products")?;
        all.query_map([], |row| row.try_into())?.collect()
    });
    stock.await.map(Json)
}
