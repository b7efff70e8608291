//! A payment is sent to two instances at once, and then a third time. All three get the same receipt.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::time::sleep;

use super::events::Events;

#[redis_lock(key = "payment:<id>", ttl = "10s", wait = "10s", once = "10m", replay)]
async fn pay(shop: &Shop<'_>, id: u128) -> Result<Receipt, LockError> {
    Ok(shop.charge_card().await)
}

type Receipt = String;

/// One instance of the shop.
struct Shop<'a> {
    name: &'static str,
    locks: LockManager,
    /// How often the card was charged, by any instance.
    charges: &'a AtomicU32,
    events: &'a Events,
}

impl Shop<'_> {
    async fn charge_card(&self) -> Receipt {
        self.events.send(self.name, "charges the card");
        let number = self.charges.fetch_add(1, Ordering::Relaxed) + 1;
        sleep(Duration::from_secs(1)).await; // Simulates the payment provider.
        format!("{}-{number:04}", self.name)
    }

    async fn handle(&self, id: u128, request: &str) -> Result<(), LockError> {
        self.events.send(self.name, &format!("gets {request}"));
        let receipt = self.locks.scope(pay(self, id)).await?;
        self.events.send(self.name, &format!("responds with receipt {receipt}"));
        Ok(())
    }
}

pub(super) async fn play(
    redis_url: Option<String>,
    id: u128,
    events: Events,
) -> anyhow::Result<()> {
    let (url, charges) = (redis_url.as_deref().unwrap_or("memory://payment"), AtomicU32::new(0));
    let shop = |name, locks| Shop { name, locks, charges: &charges, events: &events };
    let (a, b) = (
        shop("A", LockManager::builder().key_prefix("").connect(url).await?),
        shop("B", LockManager::builder().key_prefix("").connect(url).await?),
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
