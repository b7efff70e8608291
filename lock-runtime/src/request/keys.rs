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
//! so all keys are released, and the request begins again.

use contract::Key;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use super::attempts::Attempts;
use super::before_work;
use crate::error::LockError;
use crate::guard::LockGuard;
use crate::guard::held::HeldKeys;

/// The most keys of one request. Each is a lease to renew, and the list often comes from a client, as a cart does.
pub(super) const MAX_KEYS: usize = 256;

/// Takes `keys`, which are sorted and distinct.
pub(super) async fn acquire(attempts: &Attempts<'_>, keys: &[Key]) -> Result<LockGuard, LockError> {
    let spec = &before_work::spec(attempts.spec);
    loop {
        let mut held = HeldKeys::new();
        let taken = take(Attempts { spec, ..*attempts }, keys, &mut held).await;
        if let Some(guard) = before_work::finish(attempts, held, taken).await? {
            return Ok(guard);
        }
    }
}

/// Adds the guards of all keys to `held`, in order. After an error, `held` has what the caller has to release.
async fn take(attempts: Attempts<'_>, keys: &[Key], held: &mut HeldKeys) -> Result<(), LockError> {
    let budget = attempts.manager.try_budget();
    if attempts.can_wait() && budget.admits_call() {
        try_together(attempts, keys, held).await?;
        budget.note_outcome(held.guards().len() == keys.len());
    }
    take_in_order(attempts, keys, held).await
}

/// Tries all keys at the same time, and keeps those before the first one that was not granted.
async fn try_together(
    attempts: Attempts<'_>,
    keys: &[Key],
    held: &mut HeldKeys,
) -> Result<(), LockError> {
    let try_key = |key| async move { Attempts { key, ..attempts }.try_now().await };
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
                acquired = attempts.run() => acquired,
                Some(error) = losses.next() => Err(error),
            }
        };
        let granted = held.keep_during(acquire).await?;
        held.push(granted.guard);
    }
    Ok(())
}

/// Waits until the key of a guard is lost, and returns its error.
fn loss(guard: &LockGuard) -> impl Future<Output = LockError> + use<> {
    let lease = guard.lease();
    async move { LockError::Lost { cause: lease.lost().await, key: lease.key().clone() } }
}
