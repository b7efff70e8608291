//! [`Attempts`]: the attempts of one request, and the clean-up after an unknown outcome.
//!
//! - Each attempt is one [`Claim`] under a new token. The store does the waiting.
//! - An attempt that is dropped, or whose outcome is unknown, is released in the background.
//! - A broken connection gets one more attempt. A request that may wait also outlasts a short outage.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::{timeout, timeout_at};

use crate::clock::lease::Moment;
use crate::clock::{now, runtime_with_timers};
use crate::error::{LockError, Step};
use crate::guard::LockGuard;
use crate::key::Key;
use crate::lease::release::ReleaseJob;
use crate::lease::shared::{Grant, SharedLease};
use crate::lease::spec::Spec;
use crate::manager::LockManager;
use crate::store::retry::{self, MAX_OUTAGE, Retry, Situation};
use crate::store::{Acquired, Claim, StoreError};
use crate::token::Token;

/// How long a request may take beyond its wait, in timeouts.
const MAX_OVERRUN: u32 = 3;

/// The outcome of one attempt that has not failed for good.
enum Attempted {
    Granted(LockGuard),
    /// There is time for another attempt, under a new token.
    Again,
    Failed(Failure),
}

/// Why an attempt failed.
struct Failure {
    error: StoreError,
    /// When the outage began, if the store has replied since the request began to wait.
    failing_since: Option<Instant>,
    /// Whether the grant arrived too late.
    late: bool,
    /// Closed after the first try to release what the attempt may have taken.
    clean_up: Option<oneshot::Receiver<()>>,
}

impl Failure {
    /// Waits for the clean-up, so that the next attempt does not find this one in its way.
    async fn cleaned_up(&mut self) {
        if let Some(clean_up) = &mut self.clean_up {
            let _ = clean_up.await;
        }
        self.clean_up = None;
    }
}

/// A valid request, and the attempts that it makes.
#[derive(Clone, Copy)]
pub(crate) struct Attempts<'a> {
    pub(crate) manager: &'a LockManager,
    pub(crate) key: &'a Key,
    pub(crate) spec: &'a Spec,
    pub(crate) started: Instant,
    /// When the wait ends; `None`: never.
    pub(crate) wait_until: Option<Instant>,
}

impl Attempts<'_> {
    /// Makes attempts until the store has granted the lock or refused it for good. The retries take
    /// no longer than [`MAX_OVERRUN`] beyond the wait. An outage at the first attempt counts from `since`.
    pub(crate) async fn run(&self, since: Instant) -> Result<LockGuard, LockError> {
        self.manager.start().map_err(|error| self.failed(error))?;
        if !self.manager.turns().are_needed(self.manager.meter().waiting()) || !self.can_wait() {
            self.compete(since).await
        } else {
            Box::pin(self.compete_in_turn()).await
        }
    }

    /// Competes when it is the turn of this request among those of the process.
    async fn compete_in_turn(&self) -> Result<LockGuard, LockError> {
        let max_outage = self.max_outage();
        let turn = loop {
            match self.manager.turns().wait(self.key, self.wait_until).await {
                Some(turn) => break turn,
                None if !self.has_time() => return self.compete(now()).await,
                None if now() - self.started < max_outage => {}
                None => {
                    let what = format!("requests for this lock have failed for {max_outage:?}");
                    return Err(self.failed(StoreError::NotExecuted(what.into())));
                }
            }
        };
        let since = now();
        let result = turn.run(self.compete(since)).await;
        // It has ended because of a long outage, which each of the others would wait out in its turn.
        let is_outage = now() - since >= max_outage && retry::has_time(self.wait_left());
        if is_outage && result.as_ref().is_err_and(LockError::is_unavailable) {
            turn.dismiss_others();
        }
        result
    }

    async fn compete(&self, since: Instant) -> Result<LockGuard, LockError> {
        match self.attempt_until_failure().await? {
            Ok(guard) => Ok(guard),
            // Boxed, because few requests fail, and this would be part of the future of each.
            Err(failure) => Box::pin(self.recover(failure, since)).await,
        }
    }

    async fn recover(&self, mut failure: Failure, since: Instant) -> Result<LockGuard, LockError> {
        let since = failure.failing_since.unwrap_or(since);
        let first = Situation { is_first_failure: true, ..self.situation(since) };
        if retry::decide(&failure.error, first) == Retry::AtOnce {
            failure = match self.reconnect(failure).await? {
                Ok(guard) => return Ok(guard),
                Err(failure) => failure,
            };
        }
        if !self.can_wait() {
            return Err(self.failed(failure.error));
        }
        let overrun = self.manager.timeout() * MAX_OVERRUN;
        let Some(limit) = self.wait_until.and_then(|until| until.checked_add(overrun)) else {
            return self.retry(failure, since).await;
        };
        let granted = timeout_at(limit.into(), self.retry(failure, since)).await;
        granted.unwrap_or_else(|_| Err(self.failed(StoreError::no_reply())))
    }

    /// Tries once more, even without time to wait. The connection may have been dead for a long time, and only a
    /// new one shows whether the server is dead as well.
    async fn reconnect(&self, mut first: Failure) -> Result<Result<LockGuard, Failure>, LockError> {
        // The clean-up may meet dead connections too, and matters only if the first attempt took the lock.
        if runtime_with_timers().is_ok() {
            let _ = timeout(self.manager.timeout() / 4, first.cleaned_up()).await;
        }
        loop {
            self.manager.check_open()?;
            match self.attempt_until_failure().await {
                Err(LockError::Busy { .. }) if first.clean_up.is_some() => first.cleaned_up().await,
                outcome => return outcome,
            }
        }
    }

    /// Repeats a failed attempt while there is time to wait, and the outage is short enough.
    async fn retry(
        &self,
        mut failure: Failure,
        mut failing_since: Instant,
    ) -> Result<LockGuard, LockError> {
        let mut late_in_a_row = 0;
        loop {
            if self.has_time() {
                failure.cleaned_up().await;
            }
            // A reply to a request that waits ends the previous outage.
            failing_since = failure.failing_since.unwrap_or(failing_since);
            late_in_a_row = if failure.late { late_in_a_row + 1 } else { 0 };
            let situation =
                Situation { late_grants: late_in_a_row, ..self.situation(failing_since) };
            if retry::decide(&failure.error, situation) == Retry::Never {
                return Err(self.failed(failure.error));
            }
            retry::delay().await;
            self.manager.check_open()?;
            failure = match self.attempt_until_failure().await? {
                Ok(guard) => return Ok(guard),
                Err(failure) => failure,
            };
        }
    }

    /// Makes attempts until one is granted or fails. The outer error is final; a [`Failure`] may be
    /// worth a retry.
    async fn attempt_until_failure(&self) -> Result<Result<LockGuard, Failure>, LockError> {
        let (mut earlier, mut failing_since) = (0_u32, None);
        loop {
            match self.attempt(earlier).await? {
                Attempted::Granted(guard) => return Ok(Ok(guard)),
                Attempted::Again => {
                    (earlier, failing_since) = (earlier.saturating_add(1), Some(now()));
                }
                Attempted::Failed(failure) => {
                    let failing_since = failure.failing_since.or(failing_since);
                    return Ok(Err(Failure { failing_since, ..failure }));
                }
            }
            self.manager.check_open()?;
        }
    }

    /// Makes one attempt, after `earlier` ones that ended with [`Attempted::Again`].
    async fn attempt(&self, earlier: u32) -> Result<Attempted, LockError> {
        let Self { manager, key, spec, started, wait_until } = *self;
        // Each attempt has its own token, because an abandoned request may still arrive.
        let token =
            Token::random_in(manager.watchdog().process()).map_err(|error| self.failed(error))?;
        let mut claim =
            Claim::new(key.clone(), token, spec.terms.ttl, wait_until, self.max_outage());
        (claim.attempt, claim.fenced, claim.limit) = (earlier, spec.fenced, spec.limit);
        let clock = manager.watchdog().clock();
        let begun = Moment::now(clock);
        let attempt = Attempt { request: self, claim: &claim, open: true };
        let (error, late) = match manager.store().acquire(&claim).await {
            Ok(Acquired::Granted { sent, fence, contended }) => {
                let fence = fence.filter(|_| spec.fenced);
                let grant = Grant { token, fence, contended, sent: begun.convert(sent), clock };
                let meter = Arc::clone(manager.meter());
                let lease = Arc::new(SharedLease::new(key.clone(), spec, grant, started, meter));
                if !lease.is_overdue() {
                    let guard = LockGuard::new(manager.clone(), lease);
                    attempt.settle();
                    if claim.has_waited() {
                        let (template, waited) = (spec.template, now() - started);
                        tracing::debug!(key = %key.logged(), template, ?waited, "handed over");
                    }
                    return Ok(Attempted::Granted(guard));
                }
                let ttl = spec.terms.ttl;
                let error = format!("the reply came after the lease of {ttl:?} had run out");
                (StoreError::Unknown(error.into()), true)
            }
            Ok(Acquired::Busy { holder, expires_in: retry_after }) => {
                attempt.settle();
                let waits = wait_until.is_none_or(|until| until > started);
                let waited = if waits { now() - started } else { Duration::ZERO };
                let (key, kept_by) = (key.clone(), claim.keeper.get().cloned());
                let retry_after = retry_after.filter(|_| kept_by.is_none());
                return Err(LockError::Busy { key, waited, holder, retry_after, kept_by });
            }
            Ok(Acquired::Again) => {
                attempt.settle();
                return Ok(Attempted::Again);
            }
            Ok(Acquired::NotALock { kind }) => {
                attempt.settle();
                return Err(LockError::KeyOccupied { key: key.clone(), kind: kind.into() });
            }
            Err(error) => (error, false),
        };
        if let Some(reason) = claim.key_error.get() {
            attempt.settle();
            return Err(LockError::invalid_key(key.clone(), reason.clone()));
        }
        let failing_since = claim.has_waited().then(|| claim.note_failure());
        // After a reply, the claim has a place in the queue, and must not be handed the lock there.
        let clean_up = if error.may_have_run() || claim.has_waited() {
            Some(attempt.abandon())
        } else {
            attempt.settle();
            None
        };
        Ok(Attempted::Failed(Failure { error, failing_since, late, clean_up }))
    }

    /// Whether the wait has not ended, and there are timers for it.
    pub(super) fn can_wait(&self) -> bool {
        self.has_time() && runtime_with_timers().is_ok()
    }

    fn max_outage(&self) -> Duration {
        self.manager.timeout() * MAX_OUTAGE
    }

    fn has_time(&self) -> bool {
        self.wait_until.is_none_or(|until| now() < until)
    }

    fn wait_left(&self) -> Option<Duration> {
        self.wait_until.map(|until| until.saturating_duration_since(now()))
    }

    /// Describes the call to the retry policy, in an outage that began at `failing_since`.
    fn situation(&self, failing_since: Instant) -> Situation {
        Situation {
            is_first_failure: false,
            late_grants: 0,
            wait_left: self.wait_left(),
            outage: now() - failing_since,
            max_outage: self.max_outage(),
        }
    }

    pub(super) fn failed(&self, source: StoreError) -> LockError {
        self.manager.unavailable(Some(self.key.clone()), Step::Acquire, source)
    }
}

/// An attempt that may have taken the lock. Dropped before it is settled, it releases the lock.
struct Attempt<'a> {
    request: &'a Attempts<'a>,
    claim: &'a Claim,
    open: bool,
}

impl Attempt<'_> {
    /// Ends the attempt with a known outcome.
    fn settle(mut self) {
        self.open = false;
    }

    /// Ends the attempt with an unknown outcome: releases the lock in the background. The receiver
    /// is closed after the first try.
    fn abandon(mut self) -> oneshot::Receiver<()> {
        self.open = false;
        let (first, released) = oneshot::channel();
        self.release(Some(first));
        released
    }

    fn release(&self, first: Option<oneshot::Sender<()>>) {
        if self.claim.send_count.is_empty() {
            return;
        }
        let Attempts { manager, key, spec: &Spec { template, terms, .. }, started, .. } =
            *self.request;
        let waited = now() - started;
        let release = self.claim.abandon();
        let until = now() + terms.ttl;
        // Before the events, because a subscriber may panic.
        manager.watchdog().release(ReleaseJob {
            release,
            record: None,
            template,
            waited,
            until,
            first,
        });
        tracing::info!(key = %key.logged(), template, ?waited, "abandoned");
        manager.meter().abandoned(template);
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.open {
            self.release(None);
        }
    }
}
