//! One more try after a broken connection. It may have been dead for a long time, and only a new one shows
//! whether the server is dead as well.

use super::{BoxFuture, Owned, Release, Store, StoreError};

/// Makes a request that can be repeated safely.
pub(crate) async fn once_more<'a, T>(
    request: impl Fn() -> BoxFuture<'a, Result<T, StoreError>>,
) -> Result<T, StoreError> {
    match request().await {
        Err(StoreError::Disconnected(_)) => {}
        result => return result,
    }
    request().await
}

/// Releases a lock, and returns whether the token held it. `None`: it no longer does, but the first try may be
/// the reason.
pub(crate) async fn release(
    store: &dyn Store,
    release: &Release,
) -> Result<Option<bool>, StoreError> {
    match store.release(release).await {
        Err(StoreError::Disconnected(_)) => {}
        result => return Ok(Some(result? != Owned::No)),
    }
    Ok((store.release(release).await? != Owned::No).then_some(true))
}

/// The error for a [`release`] that returned `None`.
pub(crate) fn unconfirmed() -> StoreError {
    let what = "the connection broke; the token no longer holds the lock, and whether it did until now is unknown";
    StoreError::Unknown(what.into())
}
