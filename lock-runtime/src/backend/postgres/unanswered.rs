//! [`Unanswered`]: the acquires without a reply, which the server may still execute.
//!
//! When an acquire fails or is dropped, the manager releases its token. That helps only if the release runs after the
//! acquire. Otherwise, the release finds nothing, and the acquire then takes a lock that stays held for its whole ttl.
//! The release may come from another runtime, which has another connection, so the order has to be arranged here:
//!
//! - If the connection of the acquire is still open, the release follows on that connection.
//! - If it is not, its backend or a pooler may still execute the acquire at any later time. No order can be enforced,
//!   so the release is repeated in the background for about two minutes.
//!
//! The core cannot repeat these releases: it stops at the first release that succeeds, and knows nothing about
//! connections.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::connection::Connection;
use super::connector::Connector;
use super::release::release_on;
use crate::backend::remote::in_flight::InFlight;
use crate::backend::remote::pool::Pool;
use crate::backend::remote::repeater::Repeater;
use crate::backoff::Backoff;
use crate::store::{Claim, Owned, Release, StoreError};
use crate::sync::lock;
use crate::token::Token;

/// The delays between the repetitions of a release. An acquire usually runs soon or never, so they grow quickly.
const REPEAT_RELEASE: Backoff =
    Backoff::doubling(Duration::from_millis(250), Duration::from_secs(64));
/// The last repetition comes after 128 s. By default, PgBouncer gives up a statement that waits for a server after
/// 120 s.
const REPETITIONS: u32 = 9;
/// A shutdown waits for at most this many repetitions. They take about eight seconds, and so outlast a slow commit.
const AWAITED_REPETITIONS: u32 = 5;
/// The limit for releases that are being repeated. Each stays for 128 s, so this is enough for a thousand a second.
const CAPACITY: usize = 128_000;

/// The unanswered acquires of one manager, and the releases that it repeats for them.
#[derive(Debug)]
pub(super) struct Unanswered {
    /// The connection on which the acquire of a token was sent, until the token is released. `None` if its acquires may
    /// be on several connections.
    connections: Mutex<BTreeMap<Token, Option<Connection>>>,
    repeater: Repeater<RepeatedRelease>,
    /// Counts the repeated releases that a shutdown waits for.
    awaited: TaskTracker,
}

#[derive(Debug)]
struct RepeatedRelease {
    release: Release,
    /// Whether the server may still execute an acquire of the token. A release that finds nothing then proves nothing.
    may_be_granted: bool,
    /// Makes a shutdown wait, until the token is known to hold nothing.
    awaited: Option<TaskTrackerToken>,
}

impl Unanswered {
    pub(super) fn new(store: &str) -> Self {
        Self {
            connections: Mutex::default(),
            repeater: Repeater::new(store, CAPACITY),
            awaited: TaskTracker::new(),
        }
    }

    /// Returns a guard that records the acquire as unanswered if it is dropped before [`InFlight::replied`].
    pub(super) fn track(&self, claim: &Claim, connection: &Connection) -> InFlight<impl FnOnce()> {
        InFlight::new(move || {
            // An acquire that never left the sender's queue cannot run.
            if !claim.internals.send_report.is_all_withdrawn() {
                lock(&self.connections).entry(claim.token).or_insert(Some(connection.clone()));
            }
        })
    }

    /// Records that a failed request is repeated, perhaps on another connection.
    pub(super) fn note_repetition(&self, token: Token) {
        lock(&self.connections).entry(token).and_modify(|connection| *connection = None);
    }

    /// Cleans up after a claim that ends as busy. The manager does not release such a token, although an earlier
    /// request may still run, or the token may still be in the queue.
    pub(super) fn end_without_release(&self, claim: &Claim, is_still_queued: bool) {
        let may_be_granted = lock(&self.connections).remove(&claim.token).is_some();
        if may_be_granted || is_still_queued {
            let awaited = Some(self.awaited.token());
            self.repeater.add(RepeatedRelease {
                release: claim.abandon(),
                may_be_granted,
                awaited,
            });
        }
    }

    /// Releases a token, and does so behind its unanswered acquire if it has one.
    pub(super) async fn release(
        &self,
        pool: &Pool<Connector>,
        release: &Release,
    ) -> Result<Owned, StoreError> {
        let unanswered = lock(&self.connections).remove(&release.token);
        let Some(connection) = unanswered else {
            return release_on(&pool.connection().await?, release).await;
        };
        if let Some(connection) = connection.filter(Connection::is_usable)
            && let Ok(owned) = release_on(&connection, release).await
        {
            return Ok(owned);
        }
        // The repetitions begin only when this release has ended or is dropped. If one of them came first, this one
        // would find the lock gone, and report a loss to a holder that has lost nothing.
        let mut repeat = RepeatOnDrop { unanswered: self, release, has_freed: false };
        let released = release_on(&pool.connection().await?, release).await;
        repeat.has_freed = matches!(released, Ok(Owned::Yes));
        released
    }

    /// Returns how many repeated releases may still have a lock to free.
    pub(super) fn pending(&self) -> usize {
        self.awaited.len()
    }

    /// Repeats releases. Runs on the manager's own thread, until it ends.
    pub(super) async fn run(&self, pool: &Pool<Connector>) {
        self.repeater.run(|repeated| self.release_repeatedly(pool, repeated)).await;
    }

    async fn release_repeatedly(&self, pool: &Pool<Connector>, mut repeated: RepeatedRelease) {
        // Even a success does not end the loop, because the acquire may still come after it.
        for repetition in 0..REPETITIONS {
            sleep(REPEAT_RELEASE.delay(repetition)).await;
            let released = async { release_on(&pool.connection().await?, &repeated.release).await };
            let holds_nothing = match released.await {
                Ok(owned) => owned == Owned::Yes || !repeated.may_be_granted,
                Err(error) => {
                    self.repeater.warn_of_failure(&error);
                    false
                }
            };
            if holds_nothing || repetition + 1 >= AWAITED_REPETITIONS {
                repeated.awaited = None;
            }
        }
    }
}

struct RepeatOnDrop<'a> {
    unanswered: &'a Unanswered,
    release: &'a Release,
    has_freed: bool,
}

impl Drop for RepeatOnDrop<'_> {
    fn drop(&mut self) {
        let Unanswered { repeater, awaited, .. } = self.unanswered;
        let awaited = (!self.has_freed).then(|| awaited.token());
        repeater.add(RepeatedRelease {
            release: self.release.clone(),
            may_be_granted: true,
            awaited,
        });
    }
}
