//! Polls work under a guard, and decides when that work is stopped.
//!
//! | event | usually | with `on_loss = "finish"` |
//! | --- | --- | --- |
//! | a loss before the first poll | the work never starts | the same |
//! | a lease expires or is taken | the work is stopped | the work goes on |
//! | `max_hold`, or the limit of a shutdown | the work is stopped | the same, also after a loss |
//!
//! `on_loss` changes nothing about the lease itself: its loss is logged and counted, and it is never renewed again. So
//! the watchdog no longer looks at it, and this file has to enforce the last row.

use std::future::pending;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use contract::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::LockGuard;
use crate::error::{LockError, LossCause};
use crate::lease::reentry::{self, HeldLock};
use crate::lease::spec::OnLoss;
use crate::lease::watchdog::Watchdog;

/// Wakes the work's task when the work has to stop; `None` until the work has been polled once.
pub(crate) type StopSignal = Option<BoxFuture<'static, LossCause>>;

/// Polls the work, and keeps its output. As a trait object, it lets all locked functions share the code that calls it.
pub(crate) type PollWork<'a> = &'a mut dyn FnMut(&mut Context<'_>) -> Poll<()>;

impl LockGuard {
    /// Polls `work` unless it has to stop.
    pub(crate) fn poll_work(
        &self,
        stop: &mut StopSignal,
        work: PollWork<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), LockError>> {
        match stop {
            None => self.check_held()?,
            Some(_) => self.check_may_go_on()?,
        }
        let _entered = self.lease.enter();
        let manager = self.manager.id();
        let locks = self.leases().map(|lease| HeldLock {
            manager,
            lease: Arc::clone(lease),
            ignores_loss: false,
        });
        if reentry::while_holding(locks, || work(cx)).is_ready() {
            return Poll::Ready(Ok(()));
        }
        // The work may now sleep for a long time, so a loss has to wake its task. The signal is created only here,
        // which saves an allocation for work that never waits.
        let stopped = stop.get_or_insert_with(|| self.stop_signal()).as_mut().poll(cx);
        // The check comes first, because it knows which of several keys was lost.
        stopped.map(|cause| self.check_may_go_on().and(Err(self.lease.lost_error(cause))))
    }

    pub(crate) fn on_loss(&self) -> OnLoss {
        self.lease.spec.on_loss
    }

    pub(crate) fn template(&self) -> Option<&'static str> {
        self.lease.spec.template
    }

    /// Logs that a body was dropped half way, if its options show that this does harm.
    pub(crate) fn report_cancellation(&self) {
        if self.lease.spec.has_own_task {
            self.lease.report_end_of_runtime();
        } else if self.lease.spec.once.is_some() || self.on_loss() == OnLoss::Finish {
            self.lease.report_cancellation();
        }
    }

    /// Fails if work that has begun has to stop.
    fn check_may_go_on(&self) -> Result<(), LockError> {
        match self.check_held() {
            Err(LockError::Lost { cause, .. }) if !self.on_loss().stops_at(cause) => {}
            held => return held,
        }
        let cause = if self.manager.watchdog().holders_stopped().is_cancelled() {
            LossCause::ShutDown
        } else if self.lease.time_to_finish() == Some(Duration::ZERO) {
            LossCause::MaxHold
        } else {
            return Ok(());
        };
        self.lease.report_stop_after_loss(cause);
        Err(self.lease.lost_error(cause))
    }

    fn stop_signal(&self) -> BoxFuture<'static, LossCause> {
        let lost = self.loss_signal();
        if self.on_loss() == OnLoss::Stop {
            return lost;
        }
        let (manager, lease) = (self.manager.clone(), Arc::clone(&self.lease));
        Box::pin(async move {
            let cause = lost.await;
            if lease.spec.on_loss.stops_at(cause) {
                return cause;
            }
            tokio::select! {
                biased;
                () = manager.watchdog().holders_stopped().cancelled() => LossCause::ShutDown,
                () = sleep_on(manager.watchdog(), lease.time_to_finish()) => LossCause::MaxHold,
            }
        })
    }

    fn loss_signal(&self) -> BoxFuture<'static, LossCause> {
        if self.others().is_empty() {
            let lease = Arc::clone(&self.lease);
            return Box::pin(async move { lease.ended().await });
        }
        let lease = self.lease();
        Box::pin(async move { lease.lost().await })
    }
}

/// Sleeps for `time`, or forever. The timer is the watchdog's, because the runtime of the work may have none.
pub(super) async fn sleep_on(watchdog: &Watchdog, time: Option<Duration>) {
    let Some(time) = time else { return pending().await };
    let (mut sleeper, woken) = oneshot::channel::<()>();
    // The end of the task drops the sender, which wakes this future. If this future is dropped first, the task ends.
    watchdog.spawn(Box::pin(async move { _ = timeout(time, sleeper.closed()).await }));
    let _ = woken.await;
}
