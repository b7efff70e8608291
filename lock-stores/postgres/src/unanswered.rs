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
use std::mem;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use contract::internal::{Backoff, ClaimExt as _, OnDrop, Throttle, lock};
use contract::{Claim, Owned, Release, StoreError, Token};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use transport::{InFlight, Need, Pool};

use super::connection::Connection;
use super::connector::Connector;
use super::release::release_on;

/// The delays between the repetitions of a release. An acquire usually runs soon or never, so they grow quickly.
const REPEAT_RELEASE: Backoff =
    Backoff::doubling(Duration::from_millis(250), Duration::from_secs(64));
/// The last repetition comes after 128 s. By default, PgBouncer gives up a statement that waits for a server after
/// 120 s.
const REPETITIONS: u32 = 9;
/// For how long after an acquire a shutdown waits for it to run. That outlasts a slow commit. The first five
/// repetitions take just as long.
const LATE_ACQUIRE: Duration = Duration::from_millis(7_750);
/// The limit for releases that are being repeated. Each stays for 128 s, so this is enough for a thousand a second.
/// Without it, a long outage would fill the memory. If a release does not fit, its lock may stay until it expires.
const CAPACITY: usize = 128_000;

/// The unanswered acquires of one manager, and the releases that it repeats for them.
#[derive(Debug, Default)]
pub(super) struct Unanswered {
    /// The name of the store, for the log.
    store: String,
    /// Each stays until its token is released.
    acquires: Mutex<BTreeMap<Token, LostAcquire>>,
    /// The releases that [`run`](Self::run) has not begun to repeat yet.
    added: Mutex<Vec<RepeatedRelease>>,
    wake: Notify,
    /// Counts the repeated releases that a shutdown waits for.
    awaited: TaskTracker,
    overflows: Throttle,
    failures: Throttle,
}

/// The unanswered acquires of one token.
#[derive(Debug)]
struct LostAcquire {
    /// The connection on which they were sent; `None` if there may be several.
    connection: Option<Connection>,
    /// When the last one was given up.
    at: Instant,
}

#[derive(Debug)]
struct RepeatedRelease {
    release: Release,
    /// Until when an acquire of the token is likely to run. A release that finds nothing before then proves nothing.
    may_run_until: Instant,
    /// Makes a shutdown wait, until the token is known to hold nothing.
    awaited: Option<TaskTrackerToken>,
}

impl Unanswered {
    pub(super) fn new(store: &str) -> Self {
        Self { store: store.to_owned(), ..Self::default() }
    }

    /// Returns a guard that records the acquire as unanswered if it is dropped before [`InFlight::replied`].
    pub(super) fn track(&self, claim: &Claim, connection: &Connection) -> InFlight<impl FnOnce()> {
        InFlight::new(move || {
            // An acquire that never left the sender's queue cannot run.
            if !claim.internals().send_report.is_all_withdrawn() {
                let (connection, at) = (Some(connection.clone()), Instant::now());
                lock(&self.acquires)
                    .entry(claim.token)
                    .or_insert(LostAcquire { connection, at })
                    .at = at;
            }
        })
    }

    /// Records that a failed acquire is sent again, perhaps on another connection.
    pub(super) fn note_resent(&self, token: Token) {
        lock(&self.acquires).entry(token).and_modify(|lost| lost.connection = None);
    }

    /// Cleans up after a claim that ends as busy. The manager does not release such a token, although an earlier
    /// request may still run, or the token may still be in the queue.
    pub(super) fn end_without_release(&self, claim: &Claim, is_still_queued: bool) {
        let lost = lock(&self.acquires).remove(&claim.token);
        if lost.is_some() || is_still_queued {
            let may_run_until = lost.map_or_else(Instant::now, |lost| lost.at + LATE_ACQUIRE);
            self.repeat(claim.abandon(), may_run_until, true);
        }
    }

    /// Releases a token, and does so behind its unanswered acquire if it has one.
    pub(super) async fn release(
        &self,
        pool: &Pool<Connector>,
        release: &Release,
    ) -> Result<Owned, StoreError> {
        let lost = lock(&self.acquires).remove(&release.token);
        let Some(LostAcquire { connection, at }) = lost else {
            return release_on(&pool.connection_for(Need::Upkeep).await?, release).await;
        };
        if let Some(connection) = connection.filter(Connection::is_usable)
            && let Ok(owned) = release_on(&connection, release).await
        {
            return Ok(owned);
        }
        // The repetitions begin only when this release has ended or is dropped. If one of them came first, this one
        // would find the lock gone, and report a loss to a holder that has lost nothing.
        let may_hold = AtomicBool::new(true);
        let _repeat = OnDrop(|| {
            self.repeat(release.clone(), at + LATE_ACQUIRE, may_hold.load(Ordering::Relaxed));
        });
        let released = release_on(&pool.connection_for(Need::Upkeep).await?, release).await;
        may_hold.store(!matches!(released, Ok(Owned::Yes)), Ordering::Relaxed);
        released
    }

    /// Schedules the repetitions of a release. A shutdown waits for them if the token `may_hold` its lock.
    fn repeat(&self, release: Release, may_run_until: Instant, may_hold: bool) {
        let awaited = may_hold.then(|| self.awaited.token());
        lock(&self.added).push(RepeatedRelease { release, may_run_until, awaited });
        self.wake.notify_one();
    }

    /// Returns how many repeated releases may still have a lock to free.
    pub(super) fn pending(&self) -> usize {
        self.awaited.len()
    }

    /// Repeats releases. Runs on the manager's own thread, until it ends.
    pub(super) async fn run(&self, pool: &Pool<Connector>) {
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = self.wake.notified() => {}
                Some(()) = running.next() => {}
            }
            let added = mem::take(&mut *lock(&self.added));
            for repeated in added {
                if running.len() < CAPACITY {
                    running.push(self.release_repeatedly(pool, repeated));
                } else if self.overflows.allows() {
                    tracing::warn!(
                        store = self.store,
                        "a lock may be left behind, because too many releases have to be repeated"
                    );
                }
            }
        }
    }

    async fn release_repeatedly(&self, pool: &Pool<Connector>, mut repeated: RepeatedRelease) {
        let began = Instant::now();
        // Even a success does not end the loop, because the acquire may still come after it.
        for repetition in 0..REPETITIONS {
            sleep(REPEAT_RELEASE.delay(repetition)).await;
            let released = async {
                release_on(&pool.connection_for(Need::Upkeep).await?, &repeated.release).await
            };
            let holds_nothing = match released.await {
                Ok(owned) => owned == Owned::Yes || Instant::now() >= repeated.may_run_until,
                Err(error) => {
                    if self.failures.allows() {
                        tracing::warn!(
                            store = self.store,
                            %error,
                            "a lock may be left behind, because a repeated release has failed"
                        );
                    }
                    false
                }
            };
            // A shutdown does not wait for a server that stays down.
            if holds_nothing || began.elapsed() >= LATE_ACQUIRE {
                repeated.awaited = None;
            }
        }
    }
}
