//! [`LockGuard::stream`]: a lock that is held for as long as a stream runs.

use futures_core::Stream;
use futures_util::stream::{StreamExt as _, unfold};

use super::LockGuard;
use crate::error::LockError;

impl LockGuard {
    /// Holds the lock until `items` ends or is dropped: for a streamed response, which is sent after its handler has
    /// returned.
    ///
    /// When the lease is lost, `items` is dropped, and the last item is [`LockError::Lost`]. A web server then aborts
    /// the response, so that the client does not take it for complete. `E` can be `io::Error` or a boxed error; for
    /// items that cannot fail, pass `items.map(Ok::<_, LockError>)`.
    ///
    /// ```
    /// # use futures_util::{TryStreamExt as _, stream};
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let rows = stream::iter(["a", "b"].map(Ok::<_, LockError>));
    /// let rows = locks.lock("export").await?.stream(rows);
    /// assert_eq!(rows.try_collect::<String>().await?, "ab");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # A client that stops reading keeps the lock
    ///
    /// Limit that with [`max_hold`](crate::LockRequest::max_hold).
    pub fn stream<T, E: From<LockError>>(
        self,
        items: impl Stream<Item = Result<T, E>>,
    ) -> impl Stream<Item = Result<T, E>> + Unpin {
        let held = Some(Held { items: Box::pin(items), guard: self });
        let items = unfold(held, |held| async {
            let mut held = held?;
            let ended = match held.guard.run(held.items.next()).await {
                Ok(Some(item)) => return Some((item, Some(held))),
                Ok(None) => held.release(),
                Err(lost) => return Some((Err(lost.into()), None)),
            };
            match ended.await {
                // A failed release goes on in the background, and does not affect the items.
                Ok(()) | Err(LockError::Unavailable { .. }) => None,
                Err(lost) => Some((Err(lost.into()), None)),
            }
        });
        Box::pin(items.fuse())
    }
}

/// A stream under a lock. The order of the fields drops the stream before the lock is released.
struct Held<S> {
    items: S,
    guard: LockGuard,
}

impl<S> Held<S> {
    async fn release(self) -> Result<(), LockError> {
        drop(self.items);
        self.guard.release().await
    }
}
