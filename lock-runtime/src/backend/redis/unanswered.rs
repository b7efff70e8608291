//! Releasing a lock whose acquire has had no reply, for both protocols.
//!
//! The server may still execute such an acquire. If the release runs first, it finds nothing, and the acquire then
//! takes a lock that stays held for its whole ttl. So [`release_after`] sends the release on the connection of the
//! acquire. If that connection has ended, no order can be enforced, and [`RepeatedReleases`] sends it again later.

use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep_until, timeout};

use super::client::connection::Connection;
use crate::background::Throttle;
use crate::store::{Owned, StoreError};

/// When a release is repeated, counted from the end of [`release_after`]. The acquire usually runs soon or never.
const REPEAT_AFTER: [Duration; 3] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(8)];
/// How many releases are repeated at a time, so that they do not hold up the other releases on the connection.
const AT_ONCE: usize = 256;
/// How many more may wait for their turn.
const MAX_QUEUED: usize = 10_000;

/// Releases a lock whose acquire may still be on its way, on the connection `unanswered`.
///
/// A server executes the commands of one connection in order, so a release there runs after the acquire, however late
/// both are. Another connection is only the fallback, for when the first one fails or is silent. `repeat_later` is
/// called if the acquire may still come after the release.
pub(super) async fn release_after<C, R>(
    unanswered: Option<Connection>,
    connection: impl Fn() -> C,
    release: impl Fn(Connection) -> R,
    repeat_later: impl FnOnce(),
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
            let behind_acquire = timeout(unanswered.latency().timeout() / 4, release(unanswered));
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
    let released = if matches!(first, Ok(Owned::No)) { elsewhere().await } else { first };
    // A proxy, or a server that reads with several threads, can delay the acquire beyond that.
    if !matches!(released, Ok(Owned::Yes)) {
        repeat_later();
    }
    released
}

/// The releases that may have overtaken their acquire. No caller waits for their repetitions, and neither does a
/// shutdown, because most of those acquires have never reached the server.
#[derive(Debug)]
pub(super) struct RepeatedReleases<T> {
    sender: mpsc::Sender<(Instant, T)>,
    receiver: Mutex<mpsc::Receiver<(Instant, T)>>,
    warnings: Throttle,
}

impl<T: Clone> RepeatedReleases<T> {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED);
        Self { sender, receiver: Mutex::new(receiver), warnings: Throttle::default() }
    }

    pub(super) fn add(&self, store: &str, release: T) {
        if self.sender.try_send((Instant::now(), release)).is_err() && self.warnings.allows() {
            tracing::warn!(
                store,
                "a lock may be left behind, because too many releases have to be repeated"
            );
        }
    }

    /// Repeats the releases with `send`. Runs on the manager's own thread, until it ends.
    pub(super) async fn run<F>(&self, store: &str, send: impl Fn(T) -> F)
    where
        F: Future<Output = Result<Owned, StoreError>>,
    {
        let send = &send;
        let repeat = |(added, release): (Instant, T)| async move {
            let mut last_error = None;
            for delay in REPEAT_AFTER {
                sleep_until(added + delay).await;
                match send(release.clone()).await {
                    Ok(Owned::Yes) => return,
                    released => last_error = released.err(),
                }
            }
            if let Some(error) = last_error.filter(|_| self.warnings.allows()) {
                tracing::warn!(store, %error, "a lock may be left behind, because a repeated release has failed");
            }
        };
        let mut receiver = self.receiver.lock().await;
        stream::poll_fn(|cx| receiver.poll_recv(cx)).for_each_concurrent(AT_ONCE, repeat).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Returns each try of `count` releases, with its time.
    async fn tries(
        count: usize,
        reply: impl Fn(usize) -> Result<Owned, StoreError>,
    ) -> Vec<(usize, Duration)> {
        let (releases, tries, start) =
            (RepeatedReleases::new(), RefCell::new(Vec::new()), Instant::now());
        (0..count).for_each(|number| releases.add("store", number));
        let send = async |number| {
            tries.borrow_mut().push((number, start.elapsed()));
            reply(number)
        };
        timeout(Duration::from_secs(3_600), releases.run("store", send)).await.unwrap_err();
        tries.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_a_release_until_it_frees_the_lock() {
        let all = REPEAT_AFTER.map(|delay| (0, delay));
        assert_eq!(tries(1, |_| Ok(Owned::Yes)).await, all[..1]);
        assert_eq!(tries(1, |_| Ok(Owned::No)).await, all);
        assert_eq!(tries(1, |_| Err(StoreError::no_reply())).await, all);
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_a_bounded_number_of_releases_in_a_burst() {
        let tries = tries(MAX_QUEUED * 2, |_| Ok(Owned::No)).await;
        assert_eq!(tries.len(), MAX_QUEUED * REPEAT_AFTER.len());
        assert_eq!(tries.last().unwrap().1, REPEAT_AFTER[2]);
    }
}
