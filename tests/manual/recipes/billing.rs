//! The recipe for many items, in `docs/reference/recipes.md`.

mod on_servers;
mod shop;
mod tests;

use self::shop::Shop;

use std::mem;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, SystemTime};

use anyhow::anyhow;
use chrono::{DateTime, Utc};
use futures_util::FutureExt as _;
use lock_runtime::{LockError, LockManager, LossCause, redis_lock};

// Together, the rounds have to last longer than the ttl of `bill`, for which a crashed instance keeps its lock.
const ROUNDS: u32 = 12;
const ROUND_DELAY: Duration = Duration::from_secs(10);

async fn bill_all(shop: &Shop, due: SystemTime) -> anyhow::Result<()> {
    // From the scheduled time, so that a repeated run has the same keys. Use the time zone of your schedule: in
    // another, two runs can fall into one month, and the second would bill no customer.
    let month = DateTime::<Utc>::from(due).format("%Y-%m").to_string();
    let locks = LockManager::current()?;
    let mut open = shop.customers().await?;
    let mut failures = Vec::new();
    'rounds: for round in 1..=ROUNDS {
        for customer in mem::take(&mut open) {
            // A shutdown could cut the next invoice off. Fail the run, so that the next instance repeats it.
            if locks.stopping().now_or_never().is_some() {
                failures.push("the remaining customers: this instance is shutting down".to_owned());
                break 'rounds;
            }
            let billed = AssertUnwindSafe(bill(shop, customer, &month)).catch_unwind().await;
            match billed.unwrap_or_else(|_| Err(anyhow!("panicked"))) {
                Ok(()) => {}
                Err(error) if is_temporary(&error) && round < ROUNDS => open.push(customer),
                Err(error) => failures.push(format!("customer {customer}: {error:#}")),
            }
        }
        if open.is_empty() {
            break;
        }
        let _ = tokio::time::timeout(ROUND_DELAY, locks.stopping()).await;
    }
    anyhow::ensure!(failures.is_empty(), "not billed: {}", failures.join("; "));
    Ok(())
}

#[redis_lock(
    key = "invoice:<customer>:<month>", ttl = "30s", max_hold = "1m",
    once = "40d", done = Ok(()), on_cancel = "stop",
)]
async fn bill(shop: &Shop, customer: u64, month: &str) -> anyhow::Result<()> {
    shop.send_invoice(customer, month).await
}

fn is_temporary(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(LockError::Lost { cause, .. }) => *cause != LossCause::MaxHold,
        Some(error) => error.is_busy() || error.is_unavailable(),
        None => false,
    }
}
