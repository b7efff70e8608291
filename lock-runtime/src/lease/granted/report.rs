//! The span, the log events and the metrics of a lease.

use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use contract::internal::{KeyExt as _, Throttle, events, lock, now};
use contract::{Fence, StoreError};
use tracing::Span;
use tracing::span::Entered;

use super::GrantedLease;
use crate::error::{LockError, LossCause};
use crate::lease::spec::Spec;

/// Logs an event with the fields that describe a hold. `as` gives the event a name.
macro_rules! log {
    ($level:ident $(as $name:path)?, $lease:expr, $($rest:tt)+) => {{
        let GrantedLease { key, spec: Spec { template, .. }, waited, granted, .. } = $lease;
        tracing::$level!($(name: $name,)? key = %key.logged(), template, ?waited, held = ?(now() - *granted), $($rest)+)
    }};
}

impl GrantedLease {
    /// Enters the span of the hold, until the returned value is dropped.
    pub(crate) fn enter(&self) -> Option<Entered<'_>> {
        self.span.get().map(Span::enter)
    }

    /// Counts the lock as no longer held, once.
    pub(super) fn count_end(&self) {
        if self.is_counted.swap(false, Ordering::Relaxed) {
            self.meter.hold_ended(self.spec.template, self.granted);
        }
    }

    pub(super) fn report_grant(&self) {
        self.is_counted.store(true, Ordering::Relaxed);
        // A lease without a span has `Span::none()` here already.
        self.span.get_or_init(|| tracing::info_span!("lock.hold", template = self.spec.template));
        self.meter.hold_began(self.spec.template);
        let Self { key, spec: Spec { template, .. }, waited, token, fence, .. } = self;
        let fence = fence.map(Fence::get);
        tracing::debug!(key = %key.logged(), template, ?waited, %token, fence, "acquired");
    }

    /// Reports an event in the span of the hold.
    fn report(&self, event: impl FnOnce()) {
        contain_panic(|| {
            let _entered = self.enter();
            event();
        });
    }

    /// `margin` is what was left of the lease when the renewal was confirmed.
    pub(crate) fn report_renewal(&self, margin: Duration) {
        self.report(|| {
            self.is_failing.store(false, Ordering::Relaxed);
            self.meter.renewed(self.spec.template, Some(margin));
            // Even the backstop has about a third of the ttl left. This renewal was close to a loss, so the operator
            // should know.
            if margin < self.spec.terms.ttl / 10 {
                log!(warn, self, ?margin, "renewed late");
            } else {
                log!(debug, self, ?margin, "renewed");
            }
        });
    }

    pub(crate) fn report_failed_renewal(&self, error: &StoreError, store: &str) {
        self.report(|| {
            self.meter.renewed(self.spec.template, None);
            if self.is_failing.swap(true, Ordering::Relaxed) {
                log!(debug, self, store, %error, "renewal failed again");
                return;
            }
            log!(warn, self, store, %error, "renewal failed, will be retried");
        });
    }

    pub(super) fn wake_holder(&self) {
        contain_panic(|| self.ended.notify_waiters());
    }

    /// Stops the holder and logs the loss.
    pub(crate) fn stop_holder(&self, cause: LossCause) {
        self.wake_holder();
        self.report(|| {
            self.meter.lost(self.spec.template, cause);
            self.count_end();
            log!(warn as events::RETURNED, self, %cause, "lost");
        });
    }

    /// Logs the stop of a body that had kept running after losing its lock. The loss is not counted again.
    pub(crate) fn report_stop_after_loss(&self, cause: LossCause) {
        let Self { key, spec: Spec { template, .. }, .. } = self;
        self.report(|| {
            tracing::warn!(key = %key.logged(), template, %cause, "stopped a body that had lost its lock");
        });
    }

    /// Logs that the `error` of an outer lock has stopped this lease's body, whose caller may be gone.
    pub(crate) fn report_stop_by_outer_lock(&self, error: &LockError) {
        self.report(|| log!(warn, self, %error, "a body was stopped half way, because a lock around it was lost"));
    }

    /// Logs that the caller has dropped a body that had begun. Each template has its own limit, so that a flood of
    /// impatient clients of one function does not hide another.
    pub(crate) fn report_cancellation(&self) {
        static WARNINGS: Mutex<BTreeMap<Option<&str>, Throttle>> = Mutex::new(BTreeMap::new());
        if lock(&WARNINGS).entry(self.spec.template).or_default().allows() {
            self.report(|| {
                log!(
                    warn,
                    self,
                    "a body was stopped half way, because its caller was dropped; to let it finish, write \
                     `on_cancel = \"finish\"`, or put `RunToEnd` around the handler, and await `shutdown_within` \
                     before the process exits"
                );
            });
        }
    }

    /// Logs that the task of a body with `on_cancel = "finish"` was dropped, which only its runtime can do.
    pub(crate) fn report_end_of_runtime(&self) {
        self.report(|| {
            log!(warn, self, "a body was stopped half way, because its runtime has ended; await `shutdown_within` first");
        });
    }

    #[cfg(feature = "serde")]
    pub(super) fn report_missing_result(&self, error: &str) {
        tracing::error!(key = %self.key.logged(), error, "the work is recorded without its result");
    }

    pub(crate) fn report_release(&self) {
        self.report(|| log!(debug, self, "released"));
    }

    pub(crate) fn report_passing_on(&self) {
        self.report(|| log!(debug, self, "passed on"));
    }

    pub(crate) fn report_unconfirmed_release(&self) {
        self.report(|| {
            log!(warn, self, "released, but whether the lock was held to the end is unknown");
        });
    }

    pub(crate) fn report_failed_release(&self, error: &StoreError, store: &str) {
        self.report(|| {
            log!(warn as events::RETURNED, self, store, %error, "release failed, will be retried in the background");
        });
    }
}

/// Runs code of the application, such as a subscriber of log events or a waker, and ignores its panic. This mostly runs
/// on the watchdog's thread, where a panic would keep other leases from being renewed.
fn contain_panic(work: impl FnOnce()) {
    let _ = panic::catch_unwind(AssertUnwindSafe(work));
}
