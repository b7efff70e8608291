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
//! A *repetition* follows a fixed schedule. A *retry* is an extra attempt during a shutdown, after a repetition has
//! failed.
//!
//! The core cannot repeat these releases: it stops at the first release that succeeds, and knows nothing about
//! connections.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex as AsyncMutex, Semaphore};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::connection::Connection;
use super::connector::Connector;
use super::release::release_on;
use super::statement::{Statement, duration, read};
use crate::backend::remote::in_flight::InFlight;
use crate::backend::remote::pool::Pool;
use crate::backend::remote::repeater::Repeater;
use crate::backend::remote::sender::Lane;
use crate::backoff::Backoff;
use crate::store::{Claim, Owned, Release, StoreError};
use crate::sync::lock;
use crate::token::Token;
use crate::token::names::process_label;

/// The delays between the repetitions of a release. An acquire usually runs soon or never, so they grow quickly.
const REPEAT_RELEASE: Backoff =
    Backoff::doubling(Duration::from_millis(250), Duration::from_secs(64));
/// The last repetition comes after 128 s. By default, PgBouncer gives up a statement that waits for a server after
/// 120 s.
const REPETITIONS: u32 = 9;
/// A shutdown waits for the repetitions while the acquire may be running, but for no more than this many. They take
/// about eight seconds, and so outlast a slow commit.
const AWAITED_REPETITIONS: u32 = 5;
/// The limit for releases that are being repeated. Each stays for 128 s, so this is enough for a thousand a second.
const CAPACITY: usize = 128_000;
/// How soon a shutdown retries a failed repetition. There is no jitter, because releases that are due together share
/// one query of [`RunningStatements`].
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The limit for concurrent retries. Without it, all failed releases would hit the server together just as it comes
/// back.
const MAX_RETRIES_IN_FLIGHT: usize = 256;

/// The unanswered acquires of one manager, and the releases that it repeats for them.
#[derive(Debug)]
pub(super) struct Unanswered {
    /// The connection on which the acquire of a token was sent, until the token is released. `None` if its acquires may
    /// be on several connections.
    connections: Mutex<BTreeMap<Token, Option<Connection>>>,
    repeater: Repeater<(Release, Option<TaskTrackerToken>)>,
    /// Counts the repeated releases that a shutdown waits for.
    awaited: TaskTracker,
    /// Cancelled when a shutdown begins to wait for them.
    shutdown: CancellationToken,
    retry_slots: Semaphore,
}

impl Unanswered {
    pub(super) fn new(store: &str) -> Self {
        Self {
            connections: Mutex::default(),
            repeater: Repeater::new(store, CAPACITY),
            awaited: TaskTracker::new(),
            shutdown: CancellationToken::new(),
            retry_slots: Semaphore::new(MAX_RETRIES_IN_FLIGHT),
        }
    }

    /// Returns a guard that records the acquire as unanswered if it is dropped before [`InFlight::replied`].
    pub(super) fn track(&self, claim: &Claim, connection: &Connection) -> InFlight<impl FnOnce()> {
        InFlight::new(move || {
            // An acquire that never left the sender's queue cannot run.
            if !claim.send_report.is_all_withdrawn() {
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
        if lock(&self.connections).remove(&claim.token).is_some() || is_still_queued {
            self.repeat(claim.abandon(), true);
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

    /// From now on, retries a failed repetition without waiting for the next one.
    pub(super) fn hurry_for_shutdown(&self) {
        self.shutdown.cancel();
    }

    fn repeat(&self, release: Release, is_awaited: bool) {
        self.repeater.add((release, is_awaited.then(|| self.awaited.token())));
    }

    /// Repeats releases. Runs on the manager's own thread, until it ends.
    pub(super) async fn run(&self, pool: &Pool<Connector>) {
        let running = &RunningStatements::default();
        let repeat = |(release, awaited): (Release, Option<TaskTrackerToken>)| async move {
            let (release, began) = (&release, Instant::now());
            let send = |is_awaited: bool| async move {
                let connection = pool.connection().await?;
                let may_run =
                    is_awaited && running.any_before(began, oldest_statement(&connection)).await;
                Ok(release_on(&connection, release).await? == Owned::Yes || !may_run)
            };
            self.release_repeatedly(awaited, send).await;
        };
        self.repeater.run(repeat).await;
    }

    /// Calls `send` for each repetition of one release. `send` takes whether a shutdown would wait for this release,
    /// and returns `true` once there is no reason to wait.
    async fn release_repeatedly<F: Future<Output = Result<bool, StoreError>>>(
        &self,
        mut awaited: Option<TaskTrackerToken>,
        send: impl Fn(bool) -> F,
    ) {
        let mut has_failed = false;
        // Even a success does not end the loop, because the acquire may still come after it.
        for repetition in 0..REPETITIONS {
            let retry = async {
                if has_failed && awaited.is_some() && self.retry_in_shutdown(&send).await {
                    awaited = None;
                }
                // If this future ended, the next repetition would be sent early.
                pending::<()>().await;
            };
            // Retries only fill the time until the next repetition. If they counted as repetitions, an outage could
            // use those up before a late acquire runs.
            tokio::select! {
                // If both are due, the repetition wins. Without this, a retry could start and be dropped at once.
                biased;
                () = sleep(REPEAT_RELEASE.delay(repetition)) => {}
                () = retry => {}
            }
            let is_settled = send(awaited.is_some()).await;
            has_failed = is_settled.is_err();
            match is_settled {
                Ok(true) => awaited = None,
                Ok(false) => {}
                Err(error) => self.repeater.warn_of_failure(&error),
            }
            if repetition + 1 >= AWAITED_REPETITIONS {
                awaited = None;
            }
        }
    }

    /// Waits until a shutdown begins, then retries `send` and returns its first `Ok` value. Without these retries, the
    /// shutdown could wait seconds for the next repetition although the server is back.
    async fn retry_in_shutdown<F: Future<Output = Result<bool, StoreError>>>(
        &self,
        send: impl Fn(bool) -> F,
    ) -> bool {
        self.shutdown.cancelled().await;
        loop {
            sleep(RETRY_DELAY).await;
            let _slot = self.retry_slots.acquire().await;
            match send(true).await {
                Ok(is_settled) => return is_settled,
                Err(error) => self.repeater.warn_of_failure(&error),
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
        self.unanswered.repeat(self.release.clone(), !self.has_freed);
    }
}

/// Asks the server which statements of this process it is still running. Most unanswered acquires never reached the
/// server, and must not delay a shutdown.
///
/// Releases that are due together share one query. If each made its own, those of a burst would keep the connection
/// busy for seconds.
#[derive(Default)]
struct RunningStatements(AsyncMutex<Option<LastQuery>>);

struct LastQuery {
    sent: Instant,
    oldest: OldestAge,
}

/// For how long the oldest statement has been running; `None` if there is none.
type OldestAge = Result<Option<Duration>, StoreError>;

impl RunningStatements {
    /// Whether the server may still be running a statement that began before `instant`. Awaits `oldest` only if no
    /// other caller has sent that query since this call began.
    async fn any_before(&self, instant: Instant, oldest: impl Future<Output = OldestAge>) -> bool {
        let asked = Instant::now();
        let mut last = self.0.lock().await;
        // A query that was sent before this call could have missed a statement that arrived later.
        let query = match last.take().filter(|query| query.sent >= asked) {
            Some(query) => query,
            None => LastQuery {
                sent: Instant::now(),
                oldest: oldest.await.inspect_err(|error| {
                    tracing::debug!(%error, "the running statements cannot be listed, so a shutdown may take longer");
                }),
            },
        };
        let LastQuery { sent, oldest } = last.insert(query);
        // A failed query shows nothing, so the statement may be running.
        oldest.as_ref().map_or(true, |age| age.is_some_and(|age| age > *sent - instant))
    }
}

async fn oldest_statement(connection: &Connection) -> OldestAge {
    const OLDEST: &str = "SELECT ceil(extract(epoch FROM clock_timestamp() - xact_start) * 1000)::int8 AS age \
                          FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND strpos(query, $1) > 0 \
                          AND xact_start IS NOT NULL ORDER BY xact_start LIMIT 1";
    let statement = Statement::new(OLDEST).bind_text(&process_label());
    let rows = connection.query(Lane::Other, statement).await?;
    rows.first().map(|row| read(row, "age").map(duration)).transpose()
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::future::ready;

    use futures_util::future::join_all;

    use super::*;

    /// Repeats one release on a server that is down until `outage_ms`. Returns the times of the tries that a shutdown
    /// would wait for, and the time of the last try.
    async fn tries(outage_ms: u128, shutdown_ms: u64, settles: bool) -> (Vec<u128>, u128) {
        let (unanswered, began) = (Unanswered::new("test"), tokio::time::Instant::now());
        let (awaited, last) = (RefCell::new(Vec::new()), Cell::new(0));
        let send = |is_awaited: bool| {
            let at = began.elapsed().as_millis();
            awaited.borrow_mut().extend(is_awaited.then_some(at));
            last.set(at);
            ready(if at < outage_ms { Err(StoreError::no_connection()) } else { Ok(settles) })
        };
        let shut_down = async {
            sleep(Duration::from_millis(shutdown_ms)).await;
            unanswered.hurry_for_shutdown();
        };
        tokio::join!(
            unanswered.release_repeatedly(Some(unanswered.awaited.token()), send),
            shut_down
        );
        (awaited.take(), last.get())
    }

    #[tokio::test(start_paused = true)]
    async fn retries_only_failed_releases_sooner_for_a_shutdown() {
        for (case, outage_ms, shutdown_ms, settles, expected) in [
            ("no shutdown", 4_000, 200_000, true, &[7_750][..]),
            ("no failure", 0, 0, false, &[7_750]),
            ("the server is back", 4_000, 4_100, true, &[4_350]),
            ("the server comes back", 4_500, 4_100, true, &[4_350, 4_600]),
            ("the acquire is still running", 4_000, 4_100, false, &[4_350, 7_750]),
            ("the server stays down", u128::MAX, 7_100, true, &[7_350, 7_600, 7_750]),
        ] {
            let expected = [&[250, 750, 1_750, 3_750], expected].concat();
            assert_eq!(tries(outage_ms, shutdown_ms, settles).await, (expected, 127_750), "{case}");
        }
    }

    /// Each try fails after ten seconds. The third repetition fails at 31.75 s, so the fourth is due at 33.75 s.
    /// The shutdown begins in between. Only some of the releases get a retry, and all are still repeated on time.
    #[tokio::test(start_paused = true)]
    async fn limits_retries_and_lets_none_delay_a_repetition() {
        let (unanswered, tries) = (Unanswered::new("test"), Cell::new(0));
        let send = |_| async {
            tries.set(tries.get() + 1);
            sleep(Duration::from_secs(10)).await;
            Err(StoreError::no_reply())
        };
        let release = |_| unanswered.release_repeatedly(Some(unanswered.awaited.token()), send);
        let shut_down = async {
            sleep(Duration::from_secs(32)).await;
            assert_eq!(tries.take(), 3_000);
            unanswered.hurry_for_shutdown();
            sleep(Duration::from_secs(1)).await;
            assert_eq!(tries.take(), MAX_RETRIES_IN_FLIGHT);
            sleep(Duration::from_secs(1)).await;
            assert_eq!(tries.take(), 1_000);
        };
        tokio::join!(join_all((0..1_000).map(release)), shut_down);
    }

    #[tokio::test]
    async fn shares_a_query_among_releases_that_are_due_together() {
        let (running, queries, began) =
            (RunningStatements::default(), Cell::new(0), Instant::now());
        let hour = Some(Duration::from_secs(3_600));
        for (oldest, may_run) in
            [(Ok(hour), true), (Ok(None), false), (Err(StoreError::no_reply()), true)]
        {
            let query = async || {
                queries.set(queries.get() + 1);
                sleep(Duration::from_millis(1)).await;
                oldest.clone()
            };
            let answers = join_all((0..20).map(|_| running.any_before(began, query()))).await;
            assert_eq!(answers, [may_run; 20]);
            // The first caller's query was sent before the others asked.
            assert!(queries.take() <= 2);
        }
    }
}
