//! [`OpenAttempt`]: releases the token of an attempt without a known outcome.
//!
//! If the reply to an attempt is lost, or its future is dropped, the store may have granted the lock all the same, and
//! no body would ever use it. So the token goes to the watchdog, which releases it in the background. That release is
//! the *clean-up* of the attempt.

use std::sync::atomic::Ordering;

use contract::internal::{ClaimExt as _, KeyExt as _, now};
use contract::{Claim, StoreError};
use tokio::sync::oneshot;

use super::Attempts;
use super::recovery::FailedAttempt;
use crate::lease::release::ReleaseJob;
use crate::lease::spec::Spec;

/// An attempt that may have taken the lock. If it is dropped before it is settled, it starts the clean-up.
pub(super) struct OpenAttempt<'a> {
    request: &'a Attempts<'a>,
    claim: &'a Claim,
    is_open: bool,
}

impl<'a> OpenAttempt<'a> {
    pub(super) fn new(request: &'a Attempts<'a>, claim: &'a Claim) -> Self {
        Self { request, claim, is_open: true }
    }

    /// Ends the attempt with a known outcome.
    pub(super) fn settle(mut self) {
        self.is_open = false;
    }

    /// Ends the attempt with an error, and starts the clean-up if it may have left anything in the store.
    pub(super) fn fail(mut self, error: StoreError) -> FailedAttempt {
        self.is_open = false;
        let has_waited = self.claim.has_waited();
        // A claim that has waited has a position in the queue, even if its last request was never executed. Left there,
        // it would be handed the lock.
        let clean_up = (error.may_have_run() || has_waited).then(|| {
            let (first_try, tried) = oneshot::channel();
            self.release(Some(first_try));
            tried
        });
        let is_released =
            clean_up.is_none() || self.claim.internals().send_report.is_all_withdrawn();
        FailedAttempt { error, token: self.claim.token, is_late: false, clean_up, is_released }
    }

    fn release(&self, first_try: Option<oneshot::Sender<()>>) {
        // When a burst of calls times out in the send queue, a release for each of them would double the load on a
        // store that is already behind.
        if self.claim.internals().send_report.is_all_withdrawn() {
            return;
        }
        let Attempts { manager, key, spec: &Spec { template, terms, .. }, started, .. } =
            *self.request;
        let waited = now() - started;
        let job = ReleaseJob::new(self.claim.abandon(), template, terms.ttl);
        // Queued before the log event, because a subscriber of events may panic.
        manager.watchdog().release(ReleaseJob { waited, first_try, ..job });
        // A waiting call with `once` is dropped when another call finds the record. That is how duplicates normally
        // end, so it is neither logged nor counted: a thousand of them would flood the log, and look like an incident.
        if self.request.is_duplicate.is_some_and(|it| it.load(Ordering::Relaxed)) {
            return;
        }
        tracing::info!(key = %key.logged(), template, ?waited, "abandoned");
        manager.meter().abandoned(template);
    }
}

impl Drop for OpenAttempt<'_> {
    fn drop(&mut self) {
        if self.is_open {
            self.release(None);
        }
    }
}
