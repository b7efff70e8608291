//! [`ReleaseJob`]: a release in the background, for a holder that does not wait for it.

use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, oneshot};
use tokio::time::sleep;

use super::shared::SharedLease;
use crate::backoff::Backoff;
use crate::clock::now;
use crate::store::once_more::once_more;
use crate::store::{Owned, Release, Store, StoreError};

/// The delays between the tries of a release. The first is short, because waiters are held up meanwhile.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(20), Duration::from_secs(1));

/// For how long after the end of a lease its record is still retried.
const RECORD_PATIENCE: Duration = Duration::from_secs(600);

/// A release that the watchdog carries out.
#[derive(Debug)]
pub(crate) struct ReleaseJob {
    pub(crate) release: Release,
    /// For how long to keep the record that has to be written first.
    pub(crate) record: Option<Duration>,
    /// The template of the key.
    pub(crate) template: Option<&'static str>,
    /// How long the holder waited for the lock.
    pub(crate) waited: Duration,
    /// When the lease has run out on the server at the latest, and further tries are pointless.
    pub(crate) until: Instant,
    /// Closed after the first try.
    pub(crate) first: Option<oneshot::Sender<()>>,
}

impl ReleaseJob {
    /// The release of a lease that has ended.
    pub(crate) fn of(lease: &SharedLease) -> Self {
        let SharedLease { template, waited, terms, .. } = *lease;
        let until = now() + terms.ttl;
        Self {
            release: lease.release(),
            record: lease.owed_record(),
            template,
            waited,
            until,
            first: None,
        }
    }

    /// Tries to release the lock, and returns whether the store has replied.
    pub(super) async fn attempt(&mut self, store: &dyn Store) -> bool {
        let result = self.send(store).await;
        let Self { release, template, waited, until, first, .. } = self;
        let (key, name) = (release.key.logged(), store.name());
        match &result {
            Ok(_) => tracing::debug!(%key, template, ?waited, "released"),
            Err(error) if now() >= *until => tracing::warn!(
                %key, template, ?waited, store = name, %error,
                "release failed, the lock will expire"
            ),
            Err(error) => tracing::debug!(
                %key, template, ?waited, store = name, %error,
                "release failed, will be retried"
            ),
        }
        *first = None;
        result.is_ok()
    }

    /// Until the record is written, the lock keeps duplicates out.
    async fn send(&mut self, store: &dyn Store) -> Result<Owned, StoreError> {
        self.write_record(store).await?;
        once_more(|| store.release(&self.release)).await
    }

    async fn write_record(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        if let Some(keep) = self.record {
            once_more(|| store.set_record(&self.release.key, keep)).await?;
            self.record = None;
        }
        Ok(())
    }

    /// Retries until the lease has run out, each time in one of `places`. Returns whether the store has replied.
    pub(super) async fn retry(&mut self, store: &dyn Store, places: &Semaphore) -> bool {
        let mut retries = 0;
        while now() < self.until {
            sleep(BACKOFF.delay(retries).min(self.until - now())).await;
            let _place = places.acquire().await;
            if self.attempt(store).await {
                return true;
            }
            retries += 1;
        }
        self.record.is_some() && self.retry_record(store, places).await
    }

    /// Gives up the lock, whose lease is over, but not yet its record.
    async fn retry_record(&mut self, store: &dyn Store, places: &Semaphore) -> bool {
        tracing::error!(
            key = %self.release.key.logged(), template = self.template, store = store.name(),
            "the work is done but not recorded, and may run again"
        );
        let mut is_released = false;
        while now() < self.until + RECORD_PATIENCE {
            let place = places.acquire().await;
            let is_recorded = self.write_record(store).await.is_ok();
            // A lock under a shared session does not expire by itself.
            is_released = is_released || store.release(&self.release).await.is_ok();
            if is_recorded {
                return true;
            }
            drop(place);
            sleep(BACKOFF.delay(u32::MAX)).await;
        }
        false
    }
}
