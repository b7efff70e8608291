//! [`LockManager::check`]: takes and releases a lock of its own, to show that the store grants locks.
//!
//! It calls the [`Store`](crate::store::Store) directly, and so works with every store. Through an ordinary request,
//! each probe would count as a lock of the application in metrics, spans and log events.

use std::pin::pin;
use std::time::Duration;

use contract::internal::patience::{self, Caller, Patience};
use contract::internal::{ClaimExt as _, StoreErrorExt as _, now, retry, runtime_with_timers};
use contract::{Acquired, Claim, Release, Standing, StoreError, Token};
use tokio::time::timeout_at;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::error::{LockError, Step};
use crate::lease::spec::DEFAULT_TTL;
use crate::manager::LockManager;
use crate::store::reconnect::repeat_once;

/// Begins the key of each check. A token follows, so that checks never find each other's lock busy: a refusal would
/// prove nothing, because PostgreSQL only reads to find it.
///
/// The rest of the name is for Redis. A restricted user may write its own keys and `lock-runtime:fence:*`, and only the
/// latter are known here. That is also why the manager's key prefix is left out. The braces keep the helper keys within
/// that pattern.
const KEY_PREFIX: &str = "lock-runtime:fence:{check}:";

/// The ttl of the second try, which follows any error except a timeout. ZooKeeper may refuse a session as long as the
/// default ttl, and a restarted server of Redlock grants no lock until it has been up for that lock's ttl. The first
/// try has the default ttl, because a session of five seconds in etcd or ZooKeeper expires on a slow server.
const SHORT_TTL: Duration = Duration::from_secs(5);

/// How many attempts may end with [`Acquired::Again`]. No other client wants the key, so even one is rare.
const MAX_ATTEMPTS: u32 = 3;

impl LockManager {
    /// Checks that locks can be taken now, for a readiness probe. A lookup would not show that: it also succeeds on a
    /// server that is full, read-only or a replica.
    ///
    /// This takes and releases one lock with a random key, so any number of checks can run at once. That lock does not
    /// count in metrics, and logs no events. In a Redis Cluster, it reaches only one of the masters, always the same.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// let locks = LockManager::in_memory();
    /// locks.check().await?;
    /// locks.shutdown_within(std::time::Duration::from_secs(9)).await;
    /// assert!(locks.check().await.is_err());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`LockError::Unavailable`] when the store refuses the lock or its release, or has not confirmed both within
    /// three times the manager's [timeout](crate::Builder::timeout). That limit grows while the store's replies are
    /// late. [`LockError::UnfitServer`] when the server's set-up is refused. [`LockError::NotConfigured`] as soon as a shutdown
    /// has begun.
    ///
    /// # Cancel safety
    ///
    /// When the future is dropped, its lock is released in the background.
    pub async fn check(&self) -> Result<(), LockError> {
        self.check_process()?;
        self.activity().check_serving()?;
        let failed = |step| move |error| self.unavailable(None, step, error);
        runtime_with_timers().map_err(StoreError::refused).map_err(failed(Step::Acquire))?;
        self.start().map_err(failed(Step::Acquire))?;

        let check = async {
            let lock =
                self.before_cut_off(CheckLock::take(self)).await.map_err(failed(Step::Acquire))?;
            self.before_cut_off(lock.release()).await.map_err(failed(Step::Release))
        };
        // Like a call with a `wait`, a check waits for a late reply. Only that shows that the store is slow, not down.
        let patience = Patience::new(Caller::Check { timeout: self.timeout() }, now());
        patience::scope(patience, check).await
    }

    /// Awaits a step until the check's cut-off, which moves if the store turns out to be slow. The store's own timeouts
    /// are not enough: in a burst, a request may wait 30 seconds for its turn to be sent.
    async fn before_cut_off<T>(
        &self,
        step: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let mut step = pin!(step);
        while let Some(end) =
            patience::refresh_allowance(self.store()).cut_off().filter(|end| now() < *end)
        {
            if let Ok(outcome) = timeout_at(end.into(), &mut step).await {
                return outcome;
            }
        }
        Err(StoreError::no_reply())
    }
}

/// The lock of a check, from before it is requested. If this is dropped, the store may have granted the lock all the
/// same, so it is released in the background.
struct CheckLock<'a> {
    manager: &'a LockManager,
    claim: Claim,
    /// Makes a shutdown wait for the release; `None` once the store has confirmed it.
    in_use: Option<TaskTrackerToken>,
}

impl<'a> CheckLock<'a> {
    /// Takes the lock, and tries again after timeouts for as long as the check's patience lasts.
    async fn take(manager: &'a LockManager) -> Result<Self, StoreError> {
        let take = |ttl| repeat_once(move || Box::pin(Self::take_for(manager, ttl)));
        loop {
            match take(DEFAULT_TTL).await {
                // An attempt to connect goes on after this timeout, so the next try may find it finished.
                Err(error) if error.is_timeout() && !error.is_refused() => {
                    if !patience::refresh_allowance(manager.store()).may_retry(&error, now()) {
                        return Err(error);
                    }
                    retry::delay().await;
                }
                Err(_) => return take(SHORT_TTL).await,
                taken => return taken,
            }
        }
    }

    async fn take_for(manager: &'a LockManager, ttl: Duration) -> Result<Self, StoreError> {
        for attempt in 0..MAX_ATTEMPTS {
            let token = Token::random()?;
            let key = format!("{KEY_PREFIX}{token}").into();
            let mut claim = Claim::new(key, token, ttl, Some(now()));
            claim.attempt = attempt;
            let lock = Self { manager, claim, in_use: Some(manager.activity().add_request()) };
            match manager.store().acquire(&lock.claim).await? {
                Acquired::Granted { .. } => return Ok(lock),
                Acquired::Again => {}
                Acquired::Busy { .. } | Acquired::NotALock { .. } => break,
            }
        }
        Err(StoreError::not_executed("the store did not grant a free lock"))
    }

    async fn release(mut self) -> Result<(), StoreError> {
        let release = Release::new(self.claim.key.clone(), self.claim.token, Standing::Uncontended);
        repeat_once(|| self.manager.store().release(&release)).await?;
        self.in_use = None;
        Ok(())
    }
}

impl Drop for CheckLock<'_> {
    fn drop(&mut self) {
        let Some(in_use) = self.in_use.take() else { return };
        let manager = self.manager.clone();
        let release = self.claim.abandon();
        // Not a `ReleaseJob`, which would log a warning for each probe during an outage. If this release fails, the
        // lock expires. In etcd and ZooKeeper, where it would not, the store repeats the deletion by itself.
        self.manager.watchdog().spawn(Box::pin(async move {
            let _ = repeat_once(|| manager.store().release(&release)).await;
            drop(in_use);
        }));
    }
}
