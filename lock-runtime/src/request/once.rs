//! `once`: refuses a lock while a record says that its work is done.
//!
//! The record is read *after* the grant. The previous holder wrote it before its release, so it is certain to be
//! visible by then. A read before the grant could miss a holder that finishes in between, and the work would run twice.
//!
//! The record is also read when the lock is busy. The holder may be just another duplicate that is reading the record,
//! and the caller should then get `Done`, not `Busy`.

use super::attempts::Attempts;
use crate::error::LockError;

/// Fails with [`LockError::Done`] if the request has `once`, and its key has a record. It also fails if the record
/// cannot be read, because it is then unknown whether the work is done.
pub(super) async fn check_not_done(attempts: &Attempts<'_>) -> Result<(), LockError> {
    if attempts.spec.once.is_none() {
        return Ok(());
    }
    match attempts.manager.record(attempts.key).await? {
        Some(expires_in) => Err(LockError::Done { key: attempts.key.clone(), expires_in }),
        None => Ok(()),
    }
}
