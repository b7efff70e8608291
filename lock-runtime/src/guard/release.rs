//! The end of a hold: the record of `once`, and then the release of each key.

use std::time::Duration;
use std::{iter, mem};

use futures_util::future::join_all;
use tokio::time::timeout;

use super::LockGuard;
use crate::clock::runtime_with_timers;
use crate::error::{LockError, LossCause, Step};
use crate::lease::release::ReleaseJob;
use crate::store::once_more;

impl LockGuard {
    /// Releases the lock, and reports whether it was held until now.
    ///
    /// # Errors
    ///
    /// [`LockError::Lost`] when the lease was lost before. [`LockError::Unavailable`] when the
    /// store did not reply, so that this is unknown; the release is then retried in the background.
    ///
    /// # Cancel safety
    ///
    /// Once the release has begun, the lock is released even if this future is dropped.
    pub async fn release(mut self) -> Result<(), LockError> {
        if self.manager.is_inherited() {
            self.release_on_drop = false; // the lock belongs to the parent
            return self.manager.check_process();
        }
        // The rare ways are boxed, because they would be part of the future of each release.
        match self.lease.owed_record() {
            Some(keep) => Box::pin(self.record_and_release(keep)).await,
            None if self.others.is_empty() => self.release_own().await,
            None => Box::pin(self.release_together()).await,
        }
    }

    /// The lease is renewed until the record is written, so that a duplicate finds either the lock or the record.
    async fn record_and_release(&mut self, keep: Duration) -> Result<(), LockError> {
        let (held, key) = (self.check_held(), self.key());
        if let Err(source) =
            once_more::once_more(|| self.manager.store().set_record(key, keep)).await
        {
            self.lease.report_failed_release(&source, &self.manager.store_name());
            return held.and(Err(self.manager.unavailable(
                Some(key.clone()),
                Step::Record,
                source,
            )));
        }
        self.lease.set_owes_record(false);
        match self.release_own().await {
            // Time that ran out after the work does not count against it.
            Err(LockError::Lost { cause, .. }) if cause != LossCause::Taken => held,
            released => released,
        }
    }

    /// Releases all keys at once. A loss takes precedence over other errors.
    async fn release_together(&mut self) -> Result<(), LockError> {
        let mut others = mem::take(&mut self.others);
        let results = join_all(iter::once(self).chain(&mut others).map(Self::release_own)).await;
        let errors = results.into_iter().filter_map(Result::err);
        errors.min_by_key(|error| !error.is_lost()).map_or(Ok(()), Err)
    }

    async fn release_own(&mut self) -> Result<(), LockError> {
        self.lease.end().map_err(|cause| self.lease.lost_error(cause))?;
        // A renewal in flight must not arrive after the release.
        if self.lease.renewal_in_flight() && runtime_with_timers().is_ok() {
            let _ = Box::pin(timeout(self.manager.timeout(), self.lease.renewals_finished())).await;
        }
        let released = once_more::release(self.manager.store(), &self.lease.release()).await;
        self.manager.watchdog().forget(&self.lease);
        match released {
            Ok(Some(false)) if !self.lease.is_overdue() => {
                self.release_on_drop = false;
                self.lease.stop_holder(LossCause::Taken);
                Err(self.lease.lost_error(LossCause::Taken))
            }
            Ok(None) => {
                self.release_on_drop = false;
                self.lease.report_unconfirmed_release();
                let key = Some(self.key().clone());
                Err(self.manager.unavailable(key, Step::Release, once_more::unconfirmed()))
            }
            // A key that expired while the release was in flight counts as released: the holder
            // finished in time.
            Ok(_) => {
                self.release_on_drop = false;
                self.lease.report_release();
                Ok(())
            }
            Err(source) => {
                self.lease.report_failed_release(&source, &self.manager.store_name());
                Err(self.manager.unavailable(Some(self.key().clone()), Step::Release, source))
            }
        }
    }
}

/// The fallback for guards that were not [released](LockGuard::release).
impl Drop for LockGuard {
    fn drop(&mut self) {
        // After a fork, the lock belongs to the parent.
        if !self.release_on_drop || self.manager.is_inherited() {
            return;
        }
        let ended = self.lease.end();
        self.manager.watchdog().forget(&self.lease);
        if ended != Err(LossCause::Taken) || self.lease.owed_record().is_some() {
            self.manager.watchdog().release(ReleaseJob::of(&self.lease));
        }
    }
}
