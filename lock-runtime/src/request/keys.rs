//! Several keys: one request and one token for each.
//!
//! All clients take their keys in the order of the bytes, and keep the earlier ones while they wait, so they never
//! deadlock each other. If a key is lost before the last one is granted, all are released, and the request begins again.
//! The single key of `once` is taken in the same way, because it may be lost while its record is read.

use std::future::pending;

use futures_util::future::{join_all, select_all};

use super::attempts::Attempts;
use super::once;
use crate::error::LockError;
use crate::guard::LockGuard;
use crate::key::Key;
use crate::lease::spec::Spec;
use crate::lease::terms::Terms;
use crate::store::{StoreError, retry};

/// The most keys of one request.
pub(super) const MAX_KEYS: usize = 256;

/// Takes `keys`, which are sorted, distinct and at least one.
pub(super) async fn acquire(attempts: &Attempts<'_>, keys: &[Key]) -> Result<LockGuard, LockError> {
    let terms = attempts.spec.terms;
    let spec = &Spec { terms: Terms { renew: true, max_hold: None, ..terms }, ..*attempts.spec };
    loop {
        let mut held = Vec::with_capacity(keys.len());
        let error = match take_in_order(Attempts { spec, ..*attempts }, keys, &mut held).await {
            Ok(()) => return Ok(held.remove(0).join(held, terms)),
            Err(error) if error.is_unavailable() => return Err(error),
            Err(error) => error,
        };
        join_all(held.into_iter().map(LockGuard::release)).await;
        let LockError::Lost { key, cause } = &error else { return Err(error) };
        if !attempts.can_wait() {
            // `Lost` would say that the body may have run.
            let what = format!("the lock was lost before the work could begin: {cause}");
            return Err(Attempts { key, ..*attempts }.failed(StoreError::NotExecuted(what.into())));
        }
        retry::delay().await;
    }
}

async fn take_in_order(
    attempts: Attempts<'_>,
    keys: &[Key],
    held: &mut Vec<LockGuard>,
) -> Result<(), LockError> {
    for key in keys {
        let attempts = Attempts { key, ..attempts };
        let guard = tokio::select! {
            biased;
            guard = once::acquire(&attempts) => guard?,
            error = first_loss(held) => return Err(error),
        };
        held.push(guard);
    }
    held.iter().try_for_each(LockGuard::check_held)
}

async fn first_loss(held: &[LockGuard]) -> LockError {
    if held.is_empty() {
        return pending().await;
    }
    let (cause, index, _) = select_all(held.iter().map(|guard| Box::pin(guard.lost()))).await;
    LockError::Lost { key: held[index].key().clone(), cause }
}
