//! The steps of an order. Each has two locks, and the attribute nearest to `fn` takes its lock first:
//!
//! - The step's own key, with `once`, lets the step happen once for each order, whoever calls it.
//! - The order's key keeps the steps apart, so that an order is never both shipped and cancelled.

use std::sync::Arc;
use std::time::Duration;

use lock_runtime::redis_lock;
use tokio::time::sleep;

use crate::books::Books;

/// How long the payment provider and the carrier take to reply.
const LATENCY: Duration = Duration::from_millis(100);

pub(crate) struct Fulfilment {
    pub(crate) books: Books,
}

impl Fulfilment {
    /// Does the steps that are still missing. A handler and the job may call this at the same time.
    pub(crate) async fn fulfil(self: &Arc<Self>, id: u32) -> anyhow::Result<()> {
        Arc::clone(self).charge(id).await?;
        Arc::clone(self).ship(id).await
    }

    #[redis_lock(key = "order:<id>", ttl = "30s", wait = "10s")]
    #[redis_lock(
        key = "order:<id>:charge", ttl = "30s", wait = "10s", max_hold = "1m",
        once = "7d", done = Ok(()), on_cancel = "finish",
    )]
    async fn charge(self: Arc<Self>, id: u32) -> anyhow::Result<()> {
        if !self.books.has(id, "cancelled")? {
            // The money has moved before the provider replies. If the body stopped here, a retry would charge again.
            // After a crash, it still would, so send a real provider an idempotency key.
            self.books.add(id, "charged")?;
            sleep(LATENCY).await;
        }
        Ok(())
    }

    #[redis_lock(key = "order:<id>", ttl = "30s", wait = "10s")]
    #[redis_lock(
        key = "order:<id>:ship", ttl = "30s", wait = "10s", max_hold = "1m",
        once = "7d", done = Ok(()), on_cancel = "finish",
    )]
    async fn ship(self: Arc<Self>, id: u32) -> anyhow::Result<()> {
        if !self.books.has(id, "cancelled")? {
            sleep(LATENCY).await;
            self.books.add(id, "shipped")?;
        }
        Ok(())
    }

    /// Cancels an order unless it has been shipped.
    #[redis_lock(key = "order:<id>", ttl = "30s", wait = "10s")]
    #[redis_lock(
        key = "order:<id>:cancel", ttl = "30s", wait = "10s", max_hold = "1m",
        once = "7d", done = Ok(()), on_cancel = "finish",
    )]
    pub(crate) async fn cancel(self: Arc<Self>, id: u32) -> anyhow::Result<()> {
        if self.books.has(id, "shipped")? {
            return Ok(());
        }
        if self.books.has(id, "charged")? {
            self.books.add(id, "refunded")?;
            sleep(LATENCY).await;
        }
        Ok(self.books.add(id, "cancelled")?)
    }
}
