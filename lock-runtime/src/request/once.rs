//! `once`: a lock that is refused while a record says that its work is done.
//!
//! The record is read after the grant, because the last holder wrote it before its release. It is also read when the
//! lock is busy, because the holder may be a duplicate that only reads it.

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
    let Some(expires_in) = attempts.manager.record(attempts.key).await? else { return acquired };
    if let Ok(guard) = acquired {
        let _ = guard.release().await; // the work is done, whatever has become of the lock
    }
    Err(LockError::Done { key: attempts.key.clone(), expires_in })
}
