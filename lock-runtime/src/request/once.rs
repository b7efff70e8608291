//! `once`: refuses a lock while a record says that its work is done.
//!
//! The record is read *after* the grant. The previous holder wrote it before its release, so it is certain to be
//! visible by then. A read before the grant could miss a holder that finishes in between, and the work would run twice.
//!
//! The record is also read when the lock is busy. The holder may be just another duplicate that is reading the record,
//! and the caller should then get `Done`, not `Busy`.

use super::attempts::Attempts;
use crate::clock::now;
use crate::error::LockError;
use crate::guard::LockGuard;

/// Takes one key, and with `once` also reads its record.
pub(super) async fn acquire(attempts: &Attempts<'_>) -> Result<LockGuard, LockError> {
    let acquired = attempts.run(now()).await;
    if attempts.spec.once.is_none() || acquired.as_ref().is_err_and(|error| !error.is_busy()) {
        return acquired;
    }
    // If the read fails, the call fails and drops its guard: without the record, it is unknown whether the work is
    // done.
    let Some(expires_in) = attempts.manager.record(attempts.key).await? else { return acquired };
    if let Ok(guard) = acquired {
        // The result is `Done` even if this fails. The release then goes on in the background.
        let _ = guard.release().await;
    }
    Err(LockError::Done { key: attempts.key.clone(), expires_in })
}
