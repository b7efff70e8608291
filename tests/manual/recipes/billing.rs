//! The recipe for many items, in `docs/reference/recipes.md`.

mod on_servers;
mod shop;
mod tests;

use self::shop::Shop;

use std::panic::AssertUnwindSafe;
use std::time::SystemTime;

use anyhow::anyhow;
use chrono::{DateTime, Utc};
use futures_util::FutureExt as _;
use lock_runtime::redis_lock;

async fn bill_all(shop: &Shop, due: SystemTime) -> anyhow::Result<()> {
    // From the scheduled time, so that a repeated run has the same keys. Use the time zone of your schedule: in
    // another, two runs can fall into one month, and the second would bill no customer.
    let month = DateTime::<Utc>::from(due).format("%Y-%m").to_string();
    let mut failures = Vec::new();
    for customer in shop.customers().await? {
        let billed = AssertUnwindSafe(bill(shop, customer, &month)).catch_unwind().await;
        if let Err(error) = billed.unwrap_or_else(|_| Err(anyhow!("panicked"))) {
            failures.push(format!("customer {customer}: {error:#}"));
        }
    }
    anyhow::ensure!(failures.is_empty(), "not billed: {}", failures.join("; "));
    Ok(())
}

// The `wait` is longer than the ttl, for which an instance that has crashed keeps its lock.
#[redis_lock(
    key = "invoice:<customer>:<month>", ttl = "30s", wait = "1m", max_hold = "1m",
    once = "40d", done = Ok(()), on_cancel = "stop", on_loss = "finish",
)]
async fn bill(shop: &Shop, customer: u64, month: &str) -> anyhow::Result<()> {
    shop.send_invoice(customer, month).await
}
