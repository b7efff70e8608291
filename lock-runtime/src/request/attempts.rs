//! [`Attempts`]: asks the store for one key until it is granted, busy, or cannot be had.
//!
//! An *attempt* is one call of [`Store::acquire`](crate::store::Store::acquire), with a [`Claim`] under a new token.
//! The store does the waiting, so most calls make exactly one attempt. Further ones follow when the store says
//! [`Acquired::Again`], as Redlock does after a lost round, or when an attempt fails and the [`retry`] policy allows it.
//!
//! **An attempt without a known outcome is released.** If its reply is lost or its future is dropped, the store may
//! have granted the lock all the same, and no body would ever use it. [`OpenAttempt`] hands such a token to the
//! watchdog, which releases it in the background; this file calls that the *clean-up*.
//!
//! **Each attempt has a new token.** The clean-up of an earlier attempt may arrive late. Under the same token, it would
//! release the lock that a later attempt has just been granted, while the body runs.
//!
//! From top to bottom: `try_now` is the try that comes first in a call with several keys. `run` and `compete_in_turn`
//! decide whether the call first queues inside this process, `compete` is the normal path, `recover` and its helpers
//! follow a failure, and `attempt` talks to the store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::{timeout, timeout_at};

use crate::clock::lease::Moment;
use crate::clock::{now, runtime_with_timers};
use crate::error::{LockError, Step};
use crate::guard::LockGuard;
use crate::key::Key;
use crate::lease::granted::{Grant, GrantedLease};
use crate::lease::release::ReleaseJob;
use crate::lease::spec::Spec;
use crate::manager::LockManager;
use crate::store::retry::{self, MAX_OUTAGE, Retry, Situation};
use crate::store::{Acquired, Claim, StoreError};
use crate::token::Token;

/// How long retries may go on beyond the end of the wait, in multiples of the manager's timeout. An attempt that begins
/// just before the end still needs time to connect and to get its reply.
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
    /// When the current outage began; `None` if the store has never replied to this attempt. Without it, the first
    /// hiccup after a wait of an hour would count as an outage of an hour.
    failing_since: Option<Instant>,
    /// Whether the lock was granted, but the reply arrived after the lease had run out.
    is_late: bool,
    /// Closed when the watchdog has tried once to release what the attempt may have taken.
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
    /// With `once`: set when another call has found the record, and this one leaves the queue for that reason.
    pub(crate) is_duplicate: Option<&'a AtomicBool>,
}

impl Attempts<'_> {
    /// Takes the lock if that needs no waiting. Returns `None` if the call has to [`run`](Self::run) for it instead:
    /// because the lock is busy, or after a failure that is worth a retry.
    pub(super) async fn try_now(&self, since: Instant) -> Result<Option<LockGuard>, LockError> {
        self.manager.start().map_err(|error| self.failed(error))?;
        let (turns, without_wait) =
            (self.manager.turns(), Attempts { wait_until: Some(self.started), ..*self });
        let outcome = if turns.are_needed(self.manager.meter().waiting()) {
            // The store does not know the calls that queue inside the process, and would let this one overtake them.
            let Some(turn) = turns.try_take(self.key) else { return Ok(None) };
            Box::pin(turn.run(without_wait.attempt_until_failure())).await
        } else {
            without_wait.attempt_until_failure().await
        };
        let mut failure = match outcome {
            Ok(Ok(guard)) => return Ok(Some(guard)),
            Ok(Err(failure)) => failure,
            Err(LockError::Busy { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let first = Situation { is_first_failure: true, ..self.situation(since) };
        if retry::decide(&failure.error, first) == Retry::Never {
            return Err(self.failed(failure.error));
        }
        // The failed attempt may have taken the lock. It has to be released before the call waits for this key or an
        // earlier one, or the call could block itself or deadlock with another.
        if self.await_clean_up(&mut failure, since).await {
            Ok(None)
        } else {
            Err(self.failed(failure.error))
        }
    }

    /// Makes attempts until the store has granted the lock, or the call has to fail. If the first attempt fails without
    /// any reply, the outage counts from `since`.
    pub(crate) async fn run(&self, since: Instant) -> Result<LockGuard, LockError> {
        self.manager.start().map_err(|error| self.failed(error))?;
        // A call without a wait never queues in the process: it has to ask the store now, and is gone a moment later.
        if !self.manager.turns().are_needed(self.manager.meter().waiting()) || !self.can_wait() {
            self.compete(since).await
        } else {
            Box::pin(self.compete_in_turn()).await
        }
    }

    /// Waits in the manager's own queue for this key, and then competes in the store.
    async fn compete_in_turn(&self) -> Result<LockGuard, LockError> {
        let max_outage = self.max_outage();
        let turn = loop {
            match self.manager.turns().wait(self.key, self.wait_until).await {
                Some(turn) => break turn,
                // The wait is over. One try without waiting remains, because only the store can say who holds the lock,
                // and whether it has just become free.
                None if !self.has_time() => return self.compete(now()).await,
                // Dismissed because of an outage (see below). This call is too young to have seen all of it, so it
                // queues again.
                None if now() - self.started < max_outage => {}
                None => {
                    let what = format!("requests for this lock have failed for {max_outage:?}");
                    return Err(self.failed(StoreError::not_executed(what)));
                }
            }
        };
        let since = now();
        let result = turn.run(self.compete(since)).await;
        // The store was down for the whole outage limit. Fail the requests queued behind this one too, or they would
        // sit out the same outage one after another.
        let is_outage = now() - since >= max_outage && retry::has_time(self.wait_left());
        if is_outage && result.as_ref().is_err_and(LockError::is_unavailable) {
            turn.dismiss_others();
        }
        result
    }

    async fn compete(&self, since: Instant) -> Result<LockGuard, LockError> {
        match self.attempt_until_failure().await? {
            Ok(guard) => Ok(guard),
            // Boxed, because few requests fail, and the recovery would otherwise enlarge the future of every request.
            Err(failure) => Box::pin(self.recover(failure, since)).await,
        }
    }

    /// Follows the retry policy after the first failure.
    async fn recover(&self, mut failure: Failure, since: Instant) -> Result<LockGuard, LockError> {
        let since = failure.failing_since.unwrap_or(since);
        let first = Situation { is_first_failure: true, ..self.situation(since) };
        if retry::decide(&failure.error, first) == Retry::AtOnce {
            failure = match self.retry_at_once(failure).await? {
                Ok(guard) => return Ok(guard),
                Err(failure) => failure,
            };
        }
        if !self.can_wait() {
            return Err(self.failed(failure.error));
        }
        let overrun = self.manager.timeout() * MAX_OVERRUN;
        let Some(limit) = self.wait_until.and_then(|until| until.checked_add(overrun)) else {
            return self.retry_while_waiting(failure, since).await;
        };
        let granted = timeout_at(limit.into(), self.retry_while_waiting(failure, since)).await;
        granted.unwrap_or_else(|_| Err(self.failed(StoreError::no_reply())))
    }

    /// Makes one more attempt after a broken connection.
    async fn retry_at_once(
        &self,
        mut first: Failure,
    ) -> Result<Result<LockGuard, Failure>, LockError> {
        // If the first attempt took the lock, the second would find it busy, so the clean-up should go first. But it
        // may meet dead connections as well, and usually has nothing to release. So it gets only a short head start.
        if runtime_with_timers().is_ok() {
            let _ = timeout(self.manager.timeout() / 4, first.cleaned_up()).await;
        }
        loop {
            self.manager.check_open()?;
            match self.attempt_until_failure().await {
                // The holder may be our own first attempt. `Busy` is believed only once that has been cleaned up.
                Err(LockError::Busy { .. }) if first.clean_up.is_some() => first.cleaned_up().await,
                outcome => return outcome,
            }
        }
    }

    /// Repeats a failed attempt for as long as the retry policy allows it.
    async fn retry_while_waiting(
        &self,
        mut failure: Failure,
        mut failing_since: Instant,
    ) -> Result<LockGuard, LockError> {
        let mut late_grants = 0;
        loop {
            // If the store has replied to the last attempt, the earlier outage was over, and a new one has begun.
            failing_since = failure.failing_since.unwrap_or(failing_since);
            if self.has_time() && !self.await_clean_up(&mut failure, failing_since).await {
                return Err(self.failed(failure.error));
            }
            late_grants = if failure.is_late { late_grants + 1 } else { 0 };
            let situation = Situation { late_grants, ..self.situation(failing_since) };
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

    /// Waits for the clean-up of a failure. Returns `false` if the outage, which began at `failing_since`, reaches its
    /// limit first. On a silent store, the clean-ups of a burst of calls queue up for far longer than that.
    async fn await_clean_up(&self, failure: &mut Failure, failing_since: Instant) -> bool {
        let limit = failing_since + self.max_outage();
        timeout_at(limit.into(), failure.cleaned_up()).await.is_ok()
    }

    /// Makes attempts until one is granted or fails. The outer error is final; a [`Failure`] may be
    /// worth a retry.
    async fn attempt_until_failure(&self) -> Result<Result<LockGuard, Failure>, LockError> {
        let (mut earlier, mut failing_since) = (0_u32, None);
        loop {
            match self.attempt(earlier).await? {
                Attempted::Granted(guard) => return Ok(Ok(guard)),
                Attempted::Again => {
                    // `Again` is a reply, so an outage can only have begun after it.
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
        let Self { manager, key, spec, started, wait_until, .. } = *self;
        let (pid, is_named) =
            (manager.watchdog().process(), manager.store().has_named_connections());
        let token = Token::for_attempt(pid, is_named).map_err(|error| self.failed(error))?;
        let mut claim =
            Claim::new(key.clone(), token, spec.terms.ttl, wait_until, self.max_outage());
        (claim.attempt, claim.fenced, claim.limit) = (earlier, spec.fenced, spec.limit);
        claim.checks_record = spec.checks_record;
        let clock = manager.watchdog().clock();
        // The store reports `sent` on the clock of timers, and the lease counts on a clock that goes on during a
        // suspension of the machine. Reading both *before* the request keeps the conversion on the safe side.
        let begun = Moment::now(clock);
        let attempt = OpenAttempt { request: self, claim: &claim, is_open: true };
        let (error, is_late) = match manager.store().acquire(&claim).await {
            Ok(Acquired::Granted { sent, fence, contended }) => {
                // Some stores always have a fence. Hiding it makes a forgotten `.fenced()` show on every store alike.
                let fence = fence.filter(|_| spec.fenced);
                let (sent, arrived) = (begun.convert(sent), clock.now());
                let is_unrecorded = claim.unrecorded.get().is_some();
                let grant = Grant { token, fence, contended, is_unrecorded, sent, arrived, clock };
                let meter = Arc::clone(manager.meter());
                let lease = Arc::new(GrantedLease::new(key.clone(), spec, grant, started, meter));
                // The lease counts from before the request was sent. After a very slow reply it may be over already,
                // and another client may hold the lock.
                if !lease.was_overdue(arrived) {
                    // The guard takes over before the attempt is settled, so that one of them always releases the lock.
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
                (StoreError::unknown(error), true)
            }
            Ok(Acquired::Busy { holder, expires_in: retry_after }) => {
                attempt.settle();
                let waits = wait_until.is_none_or(|until| until > started);
                let waited = if waits { now() - started } else { Duration::ZERO };
                let (key, kept_by) = (key.clone(), claim.keeper.get().cloned());
                // A lock that a transaction keeps beyond its lease has no known end.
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
        // A claim that has waited has a position in the queue, even if its last request was never executed. Left there,
        // it would be handed the lock.
        let clean_up = if error.may_have_run() || claim.has_waited() {
            Some(attempt.abandon())
        } else {
            attempt.settle();
            None
        };
        Ok(Attempted::Failed(Failure { error, failing_since, is_late, clean_up }))
    }

    /// Whether the wait has not ended, and the runtime has timers. Without them, Tokio would panic at the first sleep.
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

/// An attempt that may have taken the lock. If it is dropped before it is settled, it starts the clean-up.
struct OpenAttempt<'a> {
    request: &'a Attempts<'a>,
    claim: &'a Claim,
    is_open: bool,
}

impl OpenAttempt<'_> {
    /// Ends the attempt with a known outcome.
    fn settle(mut self) {
        self.is_open = false;
    }

    /// Ends the attempt with an unknown outcome: releases the lock in the background. The receiver
    /// is closed after the first try.
    fn abandon(mut self) -> oneshot::Receiver<()> {
        self.is_open = false;
        let (first_try, tried) = oneshot::channel();
        self.release(Some(first_try));
        tried
    }

    fn release(&self, first_try: Option<oneshot::Sender<()>>) {
        // No request has left the process. When a burst of calls times out in the send queue, a release for each of
        // them would double the load on a store that is already behind.
        if self.claim.send_count.is_empty() {
            return;
        }
        let Attempts { manager, key, spec: &Spec { template, terms, .. }, started, .. } =
            *self.request;
        let waited = now() - started;
        let release = self.claim.abandon();
        // After a ttl, a lock that the attempt has taken has expired, and further tries are pointless.
        let until = now() + terms.ttl;
        // Queued before the log event, because a subscriber of events may panic.
        manager.watchdog().release(ReleaseJob {
            release,
            record: None,
            template,
            waited,
            until,
            first_try,
        });
        // That is how duplicates normally end. A thousand of them would flood the log, and look like an incident.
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
