//! `POST /customers/{customer}/payments`: a request that is repeated with its `Idempotency-Key` gets the first
//! response.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use lock_runtime::redis_lock;
use serde::{Deserialize, Serialize};

use crate::services::{Error, Services};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Payment {
    /// The provider's token for the card. The card's number does not belong in a record.
    card: String,
    cents: u64,
}

#[derive(Serialize, Deserialize)]
enum Charge {
    Paid { receipt: String },
    Declined,
}

#[redis_lock(
    key = "payment:<customer>:<key>",
    ttl = "30s",
    wait = "10s",
    max_hold = "1m",
    once = "1d",
    replay,
    on_cancel = "finish"
)]
async fn charge(
    services: Services,
    customer: u64,
    key: String,
    payment: Payment,
    is_first: Arc<AtomicBool>,
) -> Result<(Payment, Charge), Error> {
    is_first.store(true, Ordering::Relaxed); // a replay skips the body, and so this line
    let receipt =
        services.charge(&payment.card, payment.cents, &format!("{customer}:{key}")).await?;
    let charge = receipt.map_or(Charge::Declined, |receipt| Charge::Paid { receipt });
    // The payment is recorded too, so that `pay` can compare a retry with it.
    Ok((payment, charge))
}

pub(crate) async fn pay(
    State(services): State<Services>,
    Path(customer): Path<u64>,
    headers: HeaderMap,
    Json(payment): Json<Payment>,
) -> Result<impl IntoResponse, Error> {
    let key = headers.get("Idempotency-Key").and_then(|key| key.to_str().ok());
    let key = key.ok_or((StatusCode::BAD_REQUEST, "the header `Idempotency-Key` is required"))?;
    let is_first = Arc::new(AtomicBool::new(false));
    let (first_payment, charge) =
        charge(services, customer, key.to_owned(), payment.clone(), Arc::clone(&is_first)).await?;
    if first_payment != payment {
        return Err((StatusCode::UNPROCESSABLE_ENTITY, "this key was used for another payment"));
    }
    let (status, body) = match charge {
        Charge::Paid { receipt } => (StatusCode::CREATED, receipt),
        Charge::Declined => (StatusCode::PAYMENT_REQUIRED, "the card was declined".to_owned()),
    };
    let is_replay = !is_first.load(Ordering::Relaxed);
    Ok((status, [("Idempotent-Replayed", is_replay.to_string())], body))
}
