//! One try without waiting, which `request/keys.rs` makes for all keys of a call at the same time.

use super::{Attempts, NotGranted};
use crate::error::LockError;
use crate::guard::LockGuard;

impl Attempts<'_> {
    /// Takes the lock if that needs no waiting, neither in the process nor in the store. Returns `None` if the call has
    /// to [`run`](Self::run) for it instead: because the lock is busy, or after a failure that is worth a retry.
    pub(in crate::request) async fn try_now(&self) -> Result<Option<LockGuard>, LockError> {
        self.manager.start().map_err(|error| self.failed(error))?;
        let turns = self.manager.turns();
        let without_wait = Attempts { wait_until: Some(self.started), ..*self };
        let outcome = if turns.are_needed() {
            // The store does not know the calls that queue inside the process, and would let this one overtake them.
            let Some(turn) = turns.try_take(self.key) else { return Ok(None) };
            Box::pin(turn.run(without_wait.ask())).await
        } else {
            without_wait.ask().await
        };
        match outcome {
            Ok(granted) => Ok(Some(granted.guard)),
            Err(NotGranted::Final(LockError::Busy { .. })) => Ok(None),
            Err(NotGranted::Final(error)) => Err(error),
            Err(NotGranted::Failed(failure)) => self.prepare_retry(failure).await.map(|()| None),
        }
    }
}
