//! Releasing a lock whose acquire has had no reply, for both protocols.
//!
//! The server may still execute such an acquire. If the release runs first, it finds nothing, and the acquire then
//! takes a lock that stays held for its whole ttl. So [`release_after`] sends the release on the connection of the
//! acquire. If that connection has ended, no order can be enforced, and the release is sent twice on another.

use contract::{Owned, StoreError};
use tokio::time::timeout;
use transport::Purpose;

use super::client::connection::Connection;

/// Releases a lock whose acquire may still be on its way, on the connection `unanswered`.
///
/// A server executes the commands of one connection in order, so a release there runs after the acquire, however late
/// both are. Another connection is only the fallback, for when the first one fails or is silent.
pub(super) async fn release_after<C, R>(
    unanswered: Option<Connection>,
    connection: impl Fn() -> C,
    release: impl Fn(Connection) -> R,
) -> Result<Owned, StoreError>
where
    C: Future<Output = Result<Connection, StoreError>>,
    R: Future<Output = Result<Owned, StoreError>>,
{
    let elsewhere = || async { release(connection().await?).await };
    let Some(unanswered) = unanswered else { return elsewhere().await };
    let first = match (unanswered.is_usable(), unanswered.is_healthy()) {
        (true, true) => match release(unanswered).await {
            Ok(owned) => return Ok(owned),
            Err(_) => elsewhere().await,
        },
        // The connection is silent. It may only be slow, with the acquire still to come, or dead, with the acquire long
        // executed. Release on both to cover both cases. The silent one gets just enough time to send, because waiting
        // for its reply would hold up the caller for a whole timeout.
        (true, false) => {
            let behind_acquire =
                timeout(unanswered.latency().limit(Purpose::Optional), release(unanswered));
            match tokio::join!(behind_acquire, elsewhere()) {
                (Ok(Ok(Owned::Yes)), _) => return Ok(Owned::Yes),
                // The connection has ended after all.
                (Ok(Err(_)), released) => released,
                (_, released) => return released,
            }
        }
        (false, _) => elsewhere().await,
    };
    // The connection has ended, perhaps with its runtime, but the acquire may still lie unread in the server's socket.
    // A server that is behind reads its sockets in any order, so the release may have come first. Redis normally reads
    // from all of them before it replies, so a second release comes after the acquire, and frees the lock at once.
    // A proxy, or a server that reads with several threads, can delay the acquire beyond that. Its lock then stays
    // for one ttl, as after a crash.
    let first = first?;
    // Release again even if the first release has freed the lock. The unanswered request may be a poll of a waiter that
    // had already been handed the lock, and that poll would take it again.
    let second = elsewhere().await;
    if first == Owned::No {
        return second;
    }
    if let Err(error) = second {
        tracing::warn!(%error, "a repeated release has failed, so the lock may stay held until its ttl ends");
    }
    // The second release usually finds nothing, so its result would look like a loss.
    Ok(first)
}
