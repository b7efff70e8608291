//! What follows a failed attempt: further ones, as far as the [`retry`] policy allows.
//!
//! The failed attempt may have taken the lock, and the next one would then find it busy. So each retry first waits for
//! the [clean-up](super::clean_up) of the attempt before it.

use std::time::Instant;

use tokio::sync::oneshot;
use tokio::time::{timeout, timeout_at};

use super::{Attempts, Granted, NotGranted};
use crate::clock::{now, runtime_with_timers};
use crate::error::LockError;
use crate::store::retry::{self, Retry, Situation};
use crate::store::{Limit, StoreError, patience};
use crate::token::Token;

/// How long retries may go on beyond the end of the wait, in multiples of the manager's timeout. An attempt that begins
/// just before the end still needs time to connect and to get its reply.
const MAX_OVERRUN: u32 = 3;

/// Why an attempt failed.
pub(super) struct FailedAttempt {
    pub(super) error: StoreError,
    pub(super) token: Token,
    /// When the current outage began; `None` if the store has never replied to this attempt. Without it, the first
    /// hiccup after a wait of an hour would count as an outage of an hour.
    pub(super) failing_since: Option<Instant>,
    /// Whether the lock was granted, but the reply arrived after the lease had run out.
    pub(super) is_late: bool,
    /// Completes when the watchdog has tried once to release what the attempt may have taken.
    pub(super) clean_up: Option<oneshot::Receiver<()>>,
    /// Whether the store has confirmed that release, or none was needed.
    pub(super) is_released: bool,
}

impl FailedAttempt {
    /// Records when the store replied to an earlier attempt, if it did.
    pub(super) fn after_reply_at(self, last_reply: Option<Instant>) -> Self {
        Self { failing_since: self.failing_since.or(last_reply), ..self }
    }

    async fn cleaned_up(&mut self) {
        if let Some(clean_up) = &mut self.clean_up {
            self.is_released |= clean_up.await.is_ok();
        }
        self.clean_up = None;
    }
}

impl Attempts<'_> {
    /// Follows the retry policy after the first failure.
    pub(super) async fn recover(
        &self,
        mut failure: FailedAttempt,
        since: Instant,
    ) -> Result<Granted, LockError> {
        let since = failure.failing_since.unwrap_or(since);
        patience::note_failure(since);
        let first = Situation { is_first_failure: true, ..self.situation(since) };
        if retry::decide(&failure.error, first) == Retry::AtOnce {
            failure = match self.retry_at_once(failure).await {
                Ok(granted) => return Ok(granted),
                Err(NotGranted::Final(error)) => return Err(error),
                Err(NotGranted::Failed(failure)) => failure,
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
    async fn retry_at_once(&self, mut first: FailedAttempt) -> Result<Granted, NotGranted> {
        // The clean-up should go first. But it may meet dead connections as well, and usually has nothing to release.
        // So it gets only a short head start.
        if runtime_with_timers().is_ok() {
            let _ = timeout(self.manager.timeout() / 4, first.cleaned_up()).await;
        }
        loop {
            self.manager.check_open()?;
            match self.ask().await {
                // The holder may be our own first attempt. `Busy` is believed only once that has been cleaned up.
                Err(NotGranted::Final(LockError::Busy { .. })) if first.clean_up.is_some() => {
                    first.cleaned_up().await;
                }
                Err(NotGranted::Final(error)) => return Err(self.doubt_busy(error, first).into()),
                outcome => return outcome,
            }
        }
    }

    /// Repeats a failed attempt for as long as the retry policy allows it.
    async fn retry_while_waiting(
        &self,
        mut failure: FailedAttempt,
        mut failing_since: Instant,
    ) -> Result<Granted, LockError> {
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
            failure = match self.ask().await {
                Ok(granted) => return Ok(granted),
                Err(NotGranted::Final(error)) => return Err(self.doubt_busy(error, failure)),
                Err(NotGranted::Failed(failure)) => failure,
            };
        }
    }

    /// Replaces `Busy` with the error of the call's `earlier` attempt, if that attempt may be what keeps the lock busy.
    /// Its clean-up may have failed, or have overtaken a slow commit. A caller that takes `Busy` to mean that another
    /// holder is doing the work would otherwise leave it undone.
    fn doubt_busy(&self, error: LockError, earlier: FailedAttempt) -> LockError {
        let LockError::Busy { holder, .. } = &error else { return error };
        let is_own = match holder {
            Some(holder) if self.spec.limit == Limit::ONE => {
                holder.as_bytes() == earlier.token.as_bytes()
            }
            // A group does not name its members.
            _ => !earlier.is_released,
        };
        if is_own { self.failed(earlier.error) } else { error }
    }

    /// Goes on after a failure of [`try_now`](Self::try_now), and fails unless the call may ask for the key again.
    pub(super) async fn prepare_retry(
        &self,
        mut failure: FailedAttempt,
        since: Instant,
    ) -> Result<(), LockError> {
        let first = Situation { is_first_failure: true, ..self.situation(since) };
        // The clean-up has to come before the call waits for this key or an earlier one, or the call could block itself
        // or deadlock with another.
        if retry::decide(&failure.error, first) != Retry::Never
            && self.await_clean_up(&mut failure, since).await
        {
            return Ok(());
        }
        Err(self.failed(failure.error))
    }

    /// Waits for the clean-up of a failure. Returns `false` if the outage, which began at `failing_since`, reaches its
    /// limit first. On a silent store, the clean-ups of a burst of calls queue up for far longer than that.
    async fn await_clean_up(&self, failure: &mut FailedAttempt, failing_since: Instant) -> bool {
        // The limit grows if a late reply arrives meanwhile.
        let limit = || failing_since + self.max_outage() + patience::allowance();
        while timeout_at(limit().into(), failure.cleaned_up()).await.is_err() {
            if now() >= limit() {
                return false;
            }
        }
        true
    }

    /// Describes the call to the retry policy, in an outage that began at `failing_since`.
    pub(in crate::request) fn situation(&self, failing_since: Instant) -> Situation {
        Situation {
            is_first_failure: false,
            late_grants: 0,
            wait_left: self.wait_left(),
            outage: now() - failing_since,
            max_outage: self.max_outage(),
            allowance: patience::allowance(),
        }
    }
}
