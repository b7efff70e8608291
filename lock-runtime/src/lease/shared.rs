//! [`SharedLease`]: one granted lease, as its guard, its views and the watchdog share it.

use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tracing::Span;
use tracing::span::Entered;

use super::state::{Action, Event, LeaseState};
use super::terms::Terms;
use crate::clock::now;
use crate::error::{LockError, LossCause};
use crate::fence::Fence;
use crate::key::Key;
use crate::lease::clock::Clock;
use crate::meter::Meter;
use crate::store::{Limit, Release, Renewal, Standing, StoreError};
use crate::sync::lock;
use crate::token::Token;

/// The grant of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    pub(crate) token: Token,
    pub(crate) fence: Option<Fence>,
    pub(crate) contended: bool,
    /// An instant before the granted request was sent, on `clock`.
    pub(crate) sent: Instant,
    pub(crate) clock: Clock,
}

/// One lease that was granted.
#[derive(Debug)]
pub(crate) struct SharedLease {
    /// Identifies the lease within the process.
    pub(crate) id: usize,
    pub(crate) key: Key,
    /// The template of the key, such as `order:<id>`.
    pub(crate) template: Option<&'static str>,
    pub(crate) token: Token,
    pub(crate) fence: Option<Fence>,
    pub(crate) terms: Terms,
    /// How long the holder waited for the lock.
    pub(crate) waited: Duration,
    granted: Instant,
    clock: Clock,
    meter: Arc<Meter>,
    /// Whether the lock counts as held.
    is_counted: AtomicBool,
    /// The parent of all spans of the holder's work.
    span: OnceLock<Span>,
    /// Whether other clients were seen waiting for the lock.
    contended: AtomicBool,
    state: Mutex<LeaseState>,
    /// Notified when the lease is lost or released.
    ended: Notify,
    /// Notified when the reply to a renewal has arrived; separate, because it need not wake the
    /// holder.
    renewed: Notify,
}

impl SharedLease {
    /// The lease of a request that began at `started`.
    pub(crate) fn new(
        key: Key,
        template: Option<&'static str>,
        grant: Grant,
        terms: Terms,
        started: Instant,
        meter: Arc<Meter>,
    ) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let Grant { token, fence, contended, sent, clock } = grant;
        Self {
            id: NEXT.fetch_add(1, Ordering::Relaxed),
            key,
            template,
            token,
            fence,
            terms,
            waited: now() - started,
            granted: now(),
            clock,
            meter,
            is_counted: AtomicBool::new(false),
            span: OnceLock::new(),
            contended: contended.into(),
            state: Mutex::new(LeaseState::granted(terms, sent, clock.now(), token.seed())),
            ended: Notify::new(),
            renewed: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, LeaseState> {
        lock(&self.state)
    }

    /// Applies an event and returns the reaction. To stop the holder, the caller calls
    /// [`stop_holder`](Self::stop_holder).
    pub(crate) fn step(&self, event: Event, now: Instant) -> Action {
        self.state().step(event, now)
    }

    /// Applies the outcome of a renewal.
    pub(crate) fn finish_renewal(&self, event: Event, now: Instant) -> Action {
        let action = self.step(event, now);
        self.renewed.notify_waiters();
        action
    }

    pub(crate) fn renewal_in_flight(&self) -> bool {
        self.state().renewal_in_flight()
    }

    /// Waits until no renewal is in flight.
    pub(crate) async fn renewals_finished(&self) {
        loop {
            let renewed = self.renewed.notified();
            if !self.renewal_in_flight() {
                return;
            }
            renewed.await;
        }
    }

    /// Ends the lease on the holder's side.
    pub(crate) fn end(&self) -> Result<(), LossCause> {
        let mut state = self.state();
        let action = state.step(Event::Release, self.clock.now());
        let ended = state.loss().map_or(Ok(()), Err);
        drop(state);
        match action {
            Action::Stop(cause) => self.stop_holder(cause),
            _ => self.ended.notify_waiters(),
        }
        self.count_end();
        ended
    }

    /// Why the lease was lost, if it was. The clock decides, even before the watchdog notices.
    pub(crate) fn loss(&self) -> Option<LossCause> {
        let mut state = self.state();
        let action = state.step(Event::Check, self.clock.now());
        let loss = state.loss();
        drop(state);
        if let Action::Stop(cause) = action {
            self.stop_holder(cause);
        }
        loss
    }

    /// Why the lease ended, if it did: by a [`loss`](Self::loss) or by its release.
    pub(crate) fn end_cause(&self) -> Option<LossCause> {
        self.loss().or_else(|| self.state().is_released().then_some(LossCause::Released))
    }

    /// Waits until the lease is lost or released.
    pub(crate) async fn ended(&self) -> LossCause {
        loop {
            let ended = self.ended.notified();
            if let Some(cause) = self.end_cause() {
                return cause;
            }
            ended.await;
        }
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.state().remaining(self.clock.now())
    }

    /// What is left until the lease ends for lack of a renewal.
    pub(crate) fn margin(&self) -> Duration {
        self.state().margin(self.clock.now())
    }

    /// Whether the lease has run out, even if it was released before.
    pub(crate) fn is_overdue(&self) -> bool {
        self.state().is_overdue(self.clock.now())
    }

    pub(crate) fn held_for(&self) -> Duration {
        now() - self.granted
    }

    /// Until when the key stays taken, for `min_hold`.
    fn keep_until(&self) -> Option<Instant> {
        let least = self.terms.min_hold;
        (!least.is_zero()).then(|| self.granted + least)
    }

    pub(crate) fn note_contention(&self) {
        self.contended.store(true, Ordering::Relaxed);
    }

    /// The release of the lock.
    pub(crate) fn release(&self) -> Release {
        let contended = self.contended.load(Ordering::Relaxed);
        let standing = if contended { Standing::Contended } else { Standing::Uncontended };
        let Self { key, token, .. } = self;
        Release {
            key: key.clone(),
            token: *token,
            keep_until: self.keep_until(),
            standing,
            limit: Limit::ONE,
        }
    }

    pub(crate) fn next_tick(&self) -> Option<Instant> {
        self.state().next_tick()
    }

    pub(crate) fn renewal(&self) -> Renewal {
        let patience = self.state().patience();
        Renewal {
            key: self.key.clone(),
            token: self.token,
            ttl: self.terms.ttl,
            patience,
            limit: Limit::ONE,
        }
    }

    pub(crate) fn lost_error(&self, cause: LossCause) -> LockError {
        LockError::Lost { key: self.key.clone(), cause }
    }

    /// Enters the span of the hold, until the returned value is dropped.
    pub(crate) fn enter(&self) -> Option<Entered<'_>> {
        self.span.get().map(Span::enter)
    }

    /// Counts the lock as no longer held, once.
    fn count_end(&self) {
        if self.is_counted.swap(false, Ordering::Relaxed) {
            self.meter.hold_ended(self.template, self.held_for());
        }
    }

    pub(crate) fn report_grant(&self) {
        self.is_counted.store(true, Ordering::Relaxed);
        let _ = self.span.set(tracing::info_span!("lock.hold", template = self.template));
        self.meter.hold_began(self.template);
        let Self { key, template, waited, token, fence, .. } = self;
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
        let Self { key, template, waited, .. } = self;
        let held = self.held_for();
        self.report(|| {
            self.meter.renewed(*template, Some(margin));
            if margin < self.terms.ttl / 10 {
                tracing::warn!(key = %key.logged(), template, ?waited, ?held, ?margin, "renewed late");
            } else {
                tracing::debug!(key = %key.logged(), template, ?waited, ?held, ?margin, "renewed");
            }
        });
    }

    pub(crate) fn report_failed_renewal(&self, error: &StoreError, store: &str) {
        let (Self { key, template, waited, .. }, held) = (self, self.held_for());
        self.report(|| {
            self.meter.renewed(*template, None);
            tracing::warn!(
                key = %key.logged(), template, ?waited, ?held, store, %error,
                "renewal failed, will be retried"
            );
        });
    }

    /// Stops the holder and logs the loss.
    pub(crate) fn stop_holder(&self, cause: LossCause) {
        let (Self { key, template, waited, .. }, held) = (self, self.held_for());
        contain_panic(|| self.ended.notify_waiters());
        self.report(|| {
            self.meter.lost(*template, cause);
            self.count_end();
            tracing::warn!(key = %key.logged(), template, ?waited, ?held, %cause, "lost");
        });
    }

    pub(crate) fn report_release(&self) {
        let (Self { key, template, waited, .. }, held) = (self, self.held_for());
        self.report(|| tracing::debug!(key = %key.logged(), template, ?waited, ?held, "released"));
    }

    pub(crate) fn report_unconfirmed_release(&self) {
        let (Self { key, template, waited, .. }, held) = (self, self.held_for());
        self.report(|| {
            tracing::warn!(
                key = %key.logged(), template, ?waited, ?held,
                "released, but whether the lock was held to the end is unknown"
            );
        });
    }

    pub(crate) fn report_failed_release(&self, error: &StoreError, store: &str) {
        let (Self { key, template, waited, .. }, held) = (self, self.held_for());
        self.report(|| {
            tracing::warn!(
                key = %key.logged(), template, ?waited, ?held, store, %error,
                "release failed, will be retried in the background"
            );
        });
    }
}

/// Runs code of the application, such as a subscriber of events. If it panics, other leases still have to be renewed, and
/// other holders to be stopped.
fn contain_panic(work: impl FnOnce()) {
    let _ = panic::catch_unwind(AssertUnwindSafe(work));
}
