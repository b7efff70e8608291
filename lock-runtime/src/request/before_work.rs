//! The time between a grant and the work, in which a call waits for further keys or reads the record of `once`.
//!
//! Two things differ from a plain call, whose work begins with its grant. That time must not use up the time of the
//! body. And a key may be lost in it, which is no reason to fail, because no work has begun: the call releases what it
//! holds, and begins again.

use contract::StoreError;
use contract::internal::patience::{self, Event};
use contract::internal::{StoreErrorExt as _, now, retry};
use futures_util::future::join_all;

use super::attempts::Attempts;
use crate::error::LockError;
use crate::guard::LockGuard;
use crate::guard::held::HeldKeys;
use crate::lease::spec::Spec;
use crate::lease::terms::Terms;

/// Returns what a call asks of its leases until the work begins: they are renewed for as long as the call is polled.
pub(super) fn spec(requested: &Spec) -> Spec {
    Spec { terms: Terms { renew: true, max_hold: None, ..requested.terms }, ..*requested }
}

/// Returns one guard for the `held` keys, under the terms of `attempts`, if the steps before the work have succeeded.
/// Otherwise, it releases the keys, and returns `None` if the call has to begin again.
pub(super) async fn finish(
    attempts: &Attempts<'_>,
    held: HeldKeys,
    steps: Result<(), LockError>,
) -> Result<Option<LockGuard>, LockError> {
    let mut held = held.into_guards();
    // A key may have been lost just as the last step ended.
    let error = match steps.and_then(|()| held.iter().try_for_each(LockGuard::check_held)) {
        Ok(()) => return Ok(Some(held.remove(0).join(held, attempts.spec.terms))),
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
    patience::note(Event::Restarted(now()));
    Ok(None)
}
