//! A payment is sent to two instances at once, and then a third time. All three get the same receipt.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::time::sleep;

use super::events::Events;

#[redis_lock(
    key = "payment:<id>",
    ttl = "10s",
    wait = "10s",
    max_hold = "1m",
    once = "10m",
    replay,
    on_cancel = "finish"
)]
async fn pay(shop: Shop, id: u128) -> Result<Receipt, LockError> {
    Ok(shop.charge_card().await)
}

type Receipt = String;

/// One instance of the shop.
#[derive(Clone)]
struct Shop {
    name: &'static str,
    locks: LockManager,
    /// How often the card was charged, by any instance.
    charges: Arc<AtomicU32>,
    events: Events,
}

impl Shop {
    async fn charge_card(&self) -> Receipt {
        self.events.send(self.name, "charges the card");
        let number = self.charges.fetch_add(1, Ordering::Relaxed) + 1;
        sleep(Duration::from_secs(1)).await; // Simulates the payment provider.
        format!("{}-{number:04}", self.name)
    }

    async fn handle(&self, id: u128, request: &str) -> Result<(), LockError> {
        self.events.send(self.name, &format!("gets {request}"));
        let receipt = self.locks.scope(pay(self.clone(), id)).await?;
        self.events.send(self.name, &format!("responds with receipt {receipt}"));
        Ok(())
    }
}

pub(super) async fn play(
    redis_url: Option<String>,
    id: u128,
    events: Events,
) -> anyhow::Result<()> {
    let (url, charges) =
        (redis_url.as_deref().unwrap_or("memory://payment"), Arc::new(AtomicU32::new(0)));
    let shop =
        |name, locks| Shop { name, locks, charges: Arc::clone(&charges), events: events.clone() };
    let (a, b) = (
        shop(
            "A",
            LockManager::builder().key_prefix("").allow_no_persistence(true).connect(url).await?,
        ),
        shop(
            "B",
            LockManager::builder().key_prefix("").allow_no_persistence(true).connect(url).await?,
        ),
    );
    let second_click = async {
        sleep(Duration::from_millis(300)).await;
        b.handle(id, "the second click, and waits").await
    };
    tokio::try_join!(a.handle(id, "the first click"), second_click)?;
    sleep(Duration::from_millis(700)).await;
    b.handle(id, "a retry of the customer's app").await?;
    events.send("", &format!("Requests: 3. Charges: {}.", charges.load(Ordering::Relaxed)));
    tokio::join!(
        a.locks.shutdown_within(Duration::from_secs(9)),
        b.locks.shutdown_within(Duration::from_secs(9))
    );
    Ok(())
}
