//! What differs for a request inside the run of a job. A failed run is not repeated, and an interrupted one is repeated
//! from its beginning. So two ordinary events need care:
//!
//! - **An outage of the store** would fail the request, and with it the run, whose other steps would never happen. So the
//!   request [waits for the store](RunScope::outlast_outage).
//! - **The limit of a shutdown** would cut a [step](crate::lease::steps) in half, and the next instance would do that
//!   step again. So a step that may not end in time is [held back](RunScope::admit_step).

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use contract::Key;
use contract::internal::{
    KeyExt as _, StoreErrorExt as _, Throttle, connection_name, connection_name_of, now, retry,
};

use crate::error::LockError;
use crate::guard::LockGuard;
use crate::lease::granted::GrantedLease;
use crate::lease::reentry;
use crate::lease::steps::Steps;
use crate::manager::LockManager;

tokio::task_local! {
    /// The run whose work is being polled.
    pub(crate) static RUN: Arc<RunScope>;
}

/// One try of a run, as its requests see it.
pub(crate) struct RunScope {
    /// The manager of the job.
    manager: LockManager,
    /// For how long the run may wait for the store in all. Without a limit, a shard that is dead or a Redis that is
    /// full could stall the run for ever, because the job's own lock may still be renewed.
    max_wait: Duration,
    pub(crate) steps: Arc<Steps>,
    warning: Throttle,
}

impl RunScope {
    pub(crate) fn new(manager: LockManager, max_wait: Duration) -> Arc<Self> {
        Arc::new(Self { manager, max_wait, steps: Arc::default(), warning: Throttle::default() })
    }

    pub(super) fn current() -> Option<Arc<Self>> {
        RUN.try_with(Arc::clone).ok()
    }

    pub(super) fn is_of(&self, manager: &LockManager) -> bool {
        self.manager.id() == manager.id()
    }

    /// Repeats a `request` for `keys` while the job's store is unavailable.
    pub(super) async fn outlast_outage<F>(
        &self,
        keys: &[Key],
        request: impl Fn() -> F,
    ) -> Result<LockGuard, LockError>
    where
        F: Future<Output = Result<LockGuard, LockError>>,
    {
        let backlog = self.manager.watchdog().backlog();
        let (mut outage, mut failed_at) = (None, None);
        loop {
            // Also asked before the request, because the release may arrive just after the store has replied `Busy`.
            let was_releasing = backlog.has_any(keys);
            let error = match request().await {
                Ok(guard) => return Ok(guard),
                Err(error) => error,
            };
            let error = match &error {
                LockError::Unavailable { source, .. } if !source.is_refused() => {
                    if self.warning.allows() {
                        tracing::warn!(key = %keys[0].logged(), %error, "the run waits for the store");
                    }
                    error
                }
                // The holder may be a failed attempt of this request, or an earlier call whose release has failed.
                LockError::Busy { holder, .. }
                    if was_releasing
                        || backlog.has_any(keys)
                        || holder
                            .as_deref()
                            .is_some_and(|holder| self.may_be_left_over(holder)) =>
                {
                    outage.take().unwrap_or(error)
                }
                _ => return Err(error),
            };
            // The time until the first failure is not counted, because the request may have spent it in a queue.
            let since = failed_at.replace(now()).unwrap_or_else(now);
            if self.steps.add_wait(since) >= self.max_wait {
                return Err(error);
            }
            outage = error.is_unavailable().then_some(error);
            retry::delay().await;
        }
    }

    /// Whether an outage may have left this `holder` behind, although the store has confirmed its release. An acquire can
    /// be executed after its release, and a crash of the store can undo the latest releases.
    ///
    /// Such a token is of this process, but no guard has it.
    fn may_be_left_over(&self, holder: &str) -> bool {
        let is_holder = |lease: &Arc<GrantedLease>| lease.token.as_bytes() == holder.as_bytes();
        self.steps.has_waited()
            && connection_name_of(holder) == Some(connection_name())
            && !self.manager.watchdog().leases().iter().any(is_holder)
    }

    /// Returns the `guard` of a step that may begin. Otherwise, this releases the lock and never returns, so that the
    /// limit of the shutdown stops the run between two steps.
    pub(super) async fn admit_step(&self, guard: LockGuard) -> LockGuard {
        // Holding back a part of a step would cut that step in half.
        if reentry::all().iter().any(|outer| outer.lease.step.get().is_some()) {
            return guard;
        }
        if let Some(step) = self.steps.begin(self.manager.activity().time_left()) {
            guard.begin_step(step);
            return guard;
        }
        tracing::info!(key = %guard.key().logged(), "left a step to the next instance, because of the shutdown");
        drop(guard);
        pending().await
    }
}
