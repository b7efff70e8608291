//! Takes several keys for one call, each with its own attempts and its own token.
//!
//! All clients take their keys in the same order, that of the bytes, and keep the earlier keys while they wait for a
//! later one. So a transfer from a to b and one from b to a both begin with a, and cannot deadlock each other.
//!
//! A key may be lost before the last one is granted. Taking it again while holding later keys would break the order,
//! so all keys are released, and the request begins again. A request with `once` comes through here as well, because
//! its single key may be lost in the same way while the record is read.

use std::future::pending;
use std::time::Instant;

use futures_util::future::{join_all, select_all};

use super::attempts::Attempts;
use crate::clock::now;
use crate::error::LockError;
use crate::guard::LockGuard;
use crate::key::Key;
use crate::lease::spec::Spec;
use crate::lease::terms::Terms;
use crate::store::{StoreError, retry};

/// The most keys of one request. Each is a lease to renew, and the list often comes from a client, as a cart does.
pub(super) const MAX_KEYS: usize = 256;

/// Takes `keys`, which are sorted, distinct and at least one.
///
/// `check_record` is the read of [`once`](super::once) that follows a grant or a busy lock. Its error ends the request.
pub(super) async fn acquire<F: Future<Output = Result<(), LockError>>>(
    attempts: &Attempts<'_>,
    keys: &[Key],
    check_record: impl Fn() -> F,
) -> Result<LockGuard, LockError> {
    let terms = attempts.spec.terms;
    // The wait for later keys must not use up the time of the body. So each key is renewed for as long as the call is
    // polled, and `join` applies the real terms when the last one is granted.
    let spec = &Spec { terms: Terms { renew: true, max_hold: None, ..terms }, ..*attempts.spec };
    // The first read of `once` may have failed already, and that time counts as part of the outage.
    let mut since = attempts.started;
    loop {
        let mut held = Vec::with_capacity(keys.len());
        let taken =
            match take_in_order(Attempts { spec, ..*attempts }, keys, since, &mut held).await {
                Ok(()) if held[0].is_unrecorded() => Ok(()),
                Ok(()) => LockGuard::keep_while_polled(&held, check_record()).await,
                Err(busy) if busy.is_busy() => check_record().await.and(Err(busy)),
                Err(error) => Err(error),
            };
        // A key may have been lost while the record was read, or just as the last key was granted.
        let error = match taken.and_then(|()| held.iter().try_for_each(LockGuard::check_held)) {
            Ok(()) => return Ok(held.remove(0).join(held, terms)),
            // Releases would only wait for the same unreachable store. The dropped guards release in the background.
            Err(error) if error.is_unavailable() => return Err(error),
            Err(error) => error,
        };
        // Awaited, so that a caller that tries again at once does not find its own keys busy.
        join_all(held.into_iter().map(LockGuard::release)).await;
        let LockError::Lost { key, cause } = &error else { return Err(error) };
        if !attempts.can_wait() {
            // `Lost` would tell the caller that the body may have run, and it has not.
            let what = format!("the lock was lost before the work could begin: {cause}");
            return Err(Attempts { key, ..*attempts }.failed(StoreError::not_executed(what)));
        }
        retry::delay().await;
        since = now();
    }
}

async fn take_in_order(
    attempts: Attempts<'_>,
    keys: &[Key],
    mut since: Instant,
    held: &mut Vec<LockGuard>,
) -> Result<(), LockError> {
    for key in keys {
        let attempts = Attempts { key, ..attempts };
        let acquire = async {
            tokio::select! {
                biased;
                acquired = attempts.run(since) => acquired,
                error = first_loss(held) => Err(error),
            }
        };
        let guard = LockGuard::keep_while_polled(held, acquire).await?;
        held.push(guard);
        since = now();
    }
    Ok(())
}

/// Waits until one of the keys is lost, and returns its error.
async fn first_loss(held: &[LockGuard]) -> LockError {
    if held.is_empty() {
        return pending().await;
    }
    let (cause, index, _) = select_all(held.iter().map(|guard| Box::pin(guard.lost()))).await;
    LockError::Lost { key: held[index].key().clone(), cause }
}
