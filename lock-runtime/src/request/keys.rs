//! Takes several keys for one call, each with its own attempts and its own token.
//!
//! **A call never waits for a key while it holds a later one.** All clients sort their keys in the same way, by their
//! bytes. So a transfer from a to b and one from b to a both wait for a first, and cannot deadlock each other.
//!
//! Taking the keys in order costs a round trip for each. So a call that may wait first *tries* all of them together,
//! without waiting for any. If one is busy, the call keeps the keys before it, releases those after it, and goes on
//! in order. `tests/model/keys.rs` checks that such calls neither deadlock nor starve. A call without a wait goes in
//! order from the start, or two of them could each take one key, and both fail.
//!
//! A key may be lost before the last one is granted. Taking it again while holding later keys would break the order,
//! so all keys are released, and the request begins again. A request with `once` comes through here as well, because
//! its single key may be lost in the same way while the record is read.

use std::time::Instant;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use super::attempts::Attempts;
use crate::clock::now;
use crate::error::LockError;
use crate::guard::LockGuard;
use crate::guard::held::HeldKeys;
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
        let mut held = HeldKeys::new();
        let taken = match take(Attempts { spec, ..*attempts }, keys, since, &mut held).await {
            Ok(()) if held.guards()[0].is_unrecorded() => Ok(()),
            Ok(()) => held.keep_during(check_record()).await,
            Err(busy) if busy.is_busy() => check_record().await.and(Err(busy)),
            Err(error) => Err(error),
        };
        let mut held = held.into_guards();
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

/// Adds the guards of all keys to `held`, in order. After an error, `held` has what the caller has to release.
async fn take(
    attempts: Attempts<'_>,
    keys: &[Key],
    since: Instant,
    held: &mut HeldKeys,
) -> Result<(), LockError> {
    let budget = attempts.manager.try_budget();
    if keys.len() > 1 && attempts.can_wait() && budget.admits_call() {
        try_together(attempts, keys, since, held).await?;
        budget.record(held.guards().len() == keys.len());
    }
    take_in_order(attempts, keys, since, held).await
}

/// Tries all keys at the same time, and keeps those before the first one that was not granted.
async fn try_together(
    attempts: Attempts<'_>,
    keys: &[Key],
    since: Instant,
    held: &mut HeldKeys,
) -> Result<(), LockError> {
    let try_key = |key| async move { Attempts { key, ..attempts }.try_now(since).await };
    let mut tries: FuturesUnordered<_> = keys.iter().map(try_key).collect();
    let mut outcome = Ok(());
    // Each try runs to its end, even after another has failed. A dropped try might still take its key, which would then
    // stay taken until the watchdog releases it.
    while let Some(tried) = held.keep_during(tries.next()).await {
        match tried {
            Ok(Some(guard)) => held.push(guard),
            Ok(None) => {}
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    outcome?;
    let later = held.split_off_after_gap(keys);
    // Awaited, so that the call holds no later key when it joins a queue. If a release fails, the watchdog repeats it,
    // and the key is no longer renewed. The key thus becomes free even while this call waits, so it cannot cause a
    // deadlock.
    held.keep_during(join_all(later.into_iter().map(LockGuard::release))).await;
    Ok(())
}

/// Takes the keys that follow those in `held`, and waits for each as long as the call may.
async fn take_in_order(
    attempts: Attempts<'_>,
    keys: &[Key],
    mut since: Instant,
    held: &mut HeldKeys,
) -> Result<(), LockError> {
    // One set for all steps. A new one for each key would make the work grow with the square of their number.
    let mut losses = FuturesUnordered::new();
    for key in &keys[held.guards().len()..] {
        losses.extend(held.guards()[losses.len()..].iter().map(loss));
        let attempts = Attempts { key, ..attempts };
        let acquire = async {
            tokio::select! {
                biased;
                acquired = attempts.run(since) => acquired,
                Some(error) = losses.next() => Err(error),
            }
        };
        let guard = held.keep_during(acquire).await?;
        held.push(guard);
        since = now();
    }
    Ok(())
}

/// Waits until the key of a guard is lost, and returns its error.
fn loss(guard: &LockGuard) -> impl Future<Output = LockError> + use<> {
    let lease = guard.lease();
    async move { LockError::Lost { cause: lease.lost().await, key: lease.key().clone() } }
}
