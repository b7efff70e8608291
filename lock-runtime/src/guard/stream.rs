//! [`LockGuard::stream`]: a lock that is held for as long as a stream runs.

use std::pin::Pin;

use futures_util::stream::{Peekable, Stream, StreamExt as _, unfold};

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
    /// With [`once`](crate::LockRequest::once), a stream without an `Err` is recorded as done when its last item is
    /// taken. To know which item is the last, it reads one ahead: each item is passed on only when the next one, or
    /// the end, has arrived.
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
    /// Limit that with [`max_hold`](crate::LockRequest::max_hold). The stream sees a loss only when it is polled:
    /// until then, `items` stays alive with all that it owns, even while the next holder runs.
    pub fn stream<T, E: From<LockError>>(
        self,
        items: impl Stream<Item = Result<T, E>>,
    ) -> impl Stream<Item = Result<T, E>> + Unpin {
        let records = self.lease.spec.once.is_some();
        let held = Some(Held { items: Box::pin(items.peekable()), guard: self, records });
        let items = unfold(held, |held| async {
            let mut held = held?;
            let ended = match held.next().await {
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
struct Held<S: Stream> {
    items: Pin<Box<Peekable<S>>>,
    guard: LockGuard,
    /// Whether the end of the stream is a success that `once` records.
    records: bool,
}

impl<T, E, S: Stream<Item = Result<T, E>>> Held<S> {
    async fn next(&mut self) -> Result<Option<S::Item>, LockError> {
        let next = async {
            let item = self.items.next().await;
            self.records &= !matches!(item, Some(Err(_)));
            // A server that knows the `Content-Length` stops polling after the last byte, and never asks for the end.
            if self.records && self.items.as_mut().peek().await.is_none() {
                self.guard.mark_done();
            }
            item
        };
        self.guard.run(next).await
    }

    async fn release(self) -> Result<(), LockError> {
        drop(self.items);
        self.guard.release().await
    }
}
