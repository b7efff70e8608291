//! Releasing a lock whose acquire has had no reply, for both protocols.
//!
//! The server may still execute such an acquire. If the release runs first, it finds nothing, and the acquire then
//! takes a lock that stays held for its whole ttl. So [`release_after`] sends the release on the connection of the
//! acquire. If that connection has ended, no order can be enforced, and [`RepeatedReleases`] sends it again later.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

use super::client::connection::Connection;
use crate::backend::remote::latency::Purpose;
use crate::backend::remote::repeater::Repeater;
use crate::store::{Owned, StoreError};
use crate::sync::lock;
use crate::token::Token;

/// The times at which a release is repeated, counted from [`RepeatedReleases::add_if_unsettled`]. The acquire usually
/// runs soon or never.
const REPEAT_AFTER: [Duration; 3] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(8)];
/// Each repetition needs a slot, so that they do not hold up the other releases on the connection. With [`SLOT_TIME`],
/// this also limits those that free nothing to 100 a second.
const SLOTS: usize = 100;
/// For how long a repetition keeps its slot if it frees nothing, which is the usual outcome. When a connection breaks
/// during a burst, thousands of repetitions fall due just as the calls try again. Sent all at once, they would take so
/// much CPU time from those calls that grants could arrive after their leases have run out.
const SLOT_TIME: Duration = Duration::from_secs(1);
/// The limit for unsettled tokens, and for releases that are being repeated. A connection has up to 2,048 requests in
/// flight, so this is enough for several connections that break during a burst.
const CAPACITY: usize = 10_000;

/// Releases a lock whose acquire may still be on its way, on the connection `unanswered`.
///
/// A server executes the commands of one connection in order, so a release there runs after the acquire, however late
/// both are. Another connection is only the fallback, for when the first one fails or is silent. `note_unsettled` is
/// called if the acquire may still come after the release.
pub(super) async fn release_after<C, R>(
    unanswered: Option<Connection>,
    connection: impl Fn() -> C,
    release: impl Fn(Connection) -> R,
    note_unsettled: impl FnOnce(),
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
    // A proxy, or a server that reads with several threads, can delay the acquire beyond that, hence the repetitions.
    note_unsettled();
    match first? {
        Owned::No => elsewhere().await,
        owned => Ok(owned),
    }
}

/// The releases that may have overtaken an acquire. No caller waits for their repetitions, and neither does a shutdown,
/// because most of those acquires have never reached the server.
///
/// A token with such an acquire is *unsettled*. It may still get the lock from another request, and an early repetition
/// would free that lock under its holder. So the repetitions begin only when the token is no longer used.
#[derive(Debug)]
pub(super) struct RepeatedReleases<T> {
    unsettled: Mutex<BTreeSet<Token>>,
    repeater: Repeater<T>,
}

impl<T: Clone> RepeatedReleases<T> {
    pub(super) fn new(store: &str) -> Self {
        Self { unsettled: Mutex::default(), repeater: Repeater::new(store, CAPACITY) }
    }

    /// Records that the server may still execute an acquire of this token, at any time.
    pub(super) fn note_unsettled(&self, token: Token) {
        let mut unsettled = lock(&self.unsettled);
        unsettled.insert(token);
        // A token whose lock is lost may never be released, so it could stay here for ever.
        if unsettled.len() > CAPACITY {
            unsettled.pop_first();
            drop(unsettled);
            self.repeater.warn_of_overflow();
        }
    }

    /// Schedules the repetitions of `release` if the token is unsettled. The token must no longer be in use.
    pub(super) fn add_if_unsettled(&self, token: Token, release: impl FnOnce() -> T) {
        if lock(&self.unsettled).remove(&token) {
            self.repeater.add(release());
        }
    }

    /// Repeats the releases with `send`. Runs on the manager's own thread, until it ends.
    pub(super) async fn run<F>(&self, send: impl Fn(T) -> F)
    where
        F: Future<Output = Result<Owned, StoreError>>,
    {
        let (send, slots) = (&send, &Semaphore::new(SLOTS));
        let repeat = |release: T| async move {
            let began = Instant::now();
            // Even a release that frees the lock does not end the loop. That lock may have come from a hand-over, and
            // the acquire may still follow.
            let mut next = REPEAT_AFTER.first();
            while let Some(delay) = next {
                sleep_until(began + *delay).await;
                let _slot = slots.acquire().await;
                let sent_at = Instant::now();
                // After a long wait for the slot, skip the other repetitions that are already due. Sending
                // each of them would triple the backlog.
                next = REPEAT_AFTER.iter().find(|later| began + **later > sent_at);
                // Boxed, so that the thousands of releases that only sleep stay small.
                match Box::pin(send(release.clone())).await {
                    // If one acquire was late, the others probably were too, and their locks should be freed soon.
                    Ok(Owned::Yes | Owned::Contended) => continue,
                    Ok(Owned::No) => {}
                    // An earlier failure is no reason for a warning, because the next repetition makes up for it.
                    Err(error) if next.is_none() => self.repeater.warn_of_failure(&error),
                    Err(error) => {
                        tracing::debug!(%error, "a repeated release has failed, and will be sent again");
                    }
                }
                sleep_until(sent_at + SLOT_TIME).await;
            }
        };
        self.repeater.run(repeat).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Returns the time of each try of `count` releases.
    async fn tries(count: usize, reply: Result<Owned, StoreError>) -> Vec<Duration> {
        let (releases, tries, start) =
            (RepeatedReleases::new("store"), RefCell::new(Vec::new()), Instant::now());
        (0..count).for_each(|_| releases.repeater.add(()));
        let send = async |()| {
            tries.borrow_mut().push(start.elapsed());
            reply.clone()
        };
        timeout(Duration::from_secs(3_600), releases.run(send)).await.unwrap_err();
        tries.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_a_release_after_any_reply() {
        for reply in [Ok(Owned::Yes), Ok(Owned::No), Err(StoreError::no_reply())] {
            assert_eq!(tries(1, reply).await, REPEAT_AFTER);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn spreads_out_the_repetitions_that_free_nothing() {
        for reply in [Ok(Owned::No), Err(StoreError::no_reply())] {
            let tries = tries(1_000, reply).await;
            let busiest_second = tries.chunk_by(|a, b| a.as_secs() == b.as_secs()).map(<[_]>::len);
            assert_eq!(busiest_second.max(), Some(100));
            // Each release is sent exactly once after its last repetition is due.
            assert_eq!(tries.iter().filter(|at| **at >= REPEAT_AFTER[2]).count(), 1_000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_a_bounded_number_of_releases_on_time() {
        let tries = tries(CAPACITY * 2, Ok(Owned::Yes)).await;
        let counts = REPEAT_AFTER.map(|time| tries.iter().filter(|at| **at == time).count());
        assert_eq!(counts, [CAPACITY; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_a_bounded_number_of_releases_that_free_nothing() {
        let tries = tries(CAPACITY * 2, Ok(Owned::No)).await;
        let last_tries = tries.iter().filter(|at| **at >= REPEAT_AFTER[2]);
        assert_eq!(last_tries.count(), CAPACITY);
    }

    #[test]
    fn keeps_a_bounded_number_of_unsettled_tokens() {
        let releases = RepeatedReleases::<()>::new("store");
        let tokens: Vec<_> = (0..=CAPACITY).map(|_| Token::random().unwrap()).collect();
        for token in &tokens {
            releases.note_unsettled(*token);
        }
        let mut added = 0;
        for token in tokens {
            releases.add_if_unsettled(token, || added += 1);
        }
        assert_eq!(added, CAPACITY);
    }
}
