//! A price that is slow to load. Each instance keeps it in memory, and one of them loads it for all.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_runtime::{LockError, LockManager, key, redis_lock};
use moka::future::Cache;

use super::services::{Error, Services};

#[derive(Clone)]
pub(crate) struct Prices {
    locks: LockManager,
    services: Services,
    /// For how long a price may be served.
    lifetime: Duration,
    /// The prices by item and period.
    cache: Cache<(u64, u64), u64>,
}

/// Keeps the failures of the lock apart from those of the query.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("the query has failed")]
    Query(Error),
}

impl Prices {
    pub(crate) fn new(locks: LockManager, services: Services, lifetime: Duration) -> Self {
        let cache = Cache::builder().max_capacity(10_000).time_to_live(lifetime).build();
        Self { locks, services, lifetime, cache }
    }

    pub(crate) async fn get(&self, item: u64) -> Result<u64, Arc<Error>> {
        let period = self.period(item);
        // Callers that miss at the same time share one rebuild, and also its error.
        self.cache.try_get_with((item, period), self.rebuild(item, period)).await
    }

    async fn rebuild(&self, item: u64, period: u64) -> Result<u64, Error> {
        // Without a wait at first, because a call with one sits out five seconds of an outage.
        let mut price = load_once(self, item, period, Duration::ZERO).await;
        if matches!(&price, Err(Failure::Lock(error)) if error.is_busy()) {
            price = load_once(self, item, period, Duration::from_secs(10)).await;
        }
        match price {
            Ok(cents) => Ok(cents),
            Err(Failure::Query(error)) => Err(error),
            // The lock only saves work, so no failure of it may fail a read.
            Err(Failure::Lock(_)) => self.services.load_price(item).await,
        }
    }

    /// Numbers the periods of one lifetime each. The item shifts them, or all entries would expire together.
    fn period(&self, item: u64) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let length = self.lifetime.as_secs().max(1);
        (now + item % length) / length
    }

    pub(crate) async fn change(&self, item: u64, cents: u64) -> Result<(), Error> {
        self.services.save_price(item, cents).await?;
        let period = self.period(item);
        if let Err(error) = forget(self, item, period).await {
            tracing::warn!(item, %error, "the old price may be served until its period ends");
        }
        self.cache.invalidate(&(item, period)).await;
        Ok(())
    }
}

#[redis_lock(
    key = "price:v1:<item>:<period>", ttl = "5s", wait = wait, once = prices.lifetime, replay,
    on_cancel = "stop", manager = prices.locks,
)]
async fn load_once(
    prices: &Prices,
    item: u64,
    period: u64,
    wait: Duration,
) -> Result<u64, Failure> {
    prices.services.load_price(item).await.map_err(Failure::Query)
}

/// Deletes the record under the lock. Otherwise, a query that has just read the old price could record it afterwards.
#[redis_lock(key = "price:v1:<item>:<period>", ttl = "5s", wait = "10s", manager = prices.locks)]
async fn forget(prices: &Prices, item: u64, period: u64) -> Result<bool, LockError> {
    prices.locks.forget(key!("price:v1:<item>:<period>")).await
}
