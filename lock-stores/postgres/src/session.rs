//! [`Session`]: executes statements on one connection, in order, each in a transaction of its own.
//!
//! A transaction is always sent whole, without waiting for a reply in between. So a caller that is dropped or suspended
//! cannot leave one open with its rows locked. No setting is changed beyond a transaction, because a pooler may pass
//! the backend on to other clients.
//!
//! A task drives the connection. It watches for commits that a synchronous standby has not confirmed, and cancels the
//! running statements when the connection is given up.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, lock, process_label};
use futures_util::future::join3;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_postgres::{AsyncMessage, CancelToken, Client, Error, Row};
use transport::socket::Sockets;
use transport::{Health, SilenceWatch};

use super::error::{StatementError, explain, is_stale, refuse_if_read_only};
use super::socket::{Driver, Opened, Route};
use super::statement::{Statement, unexpected};

/// The functions need `read committed`: after locking a row, their next statement has to see what was committed
/// meanwhile. The timeout frees the rows if the network fails just before the `COMMIT`.
const BEGIN: &str =
    "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '2s'";
/// One message, so that a pooler gives both transactions to the same backend.
const COMMIT_AND_FLUSH: &str = "COMMIT; SELECT lock_runtime.flush()";

/// How many statements to cancel: the server may have read the next ones before it notices the end of the
/// connection.
const CANCELS: u32 = 3;
/// The delay between two cancellations, in which the server can begin its next statement.
const CANCEL_DELAY: Duration = Duration::from_millis(50);
/// How long one cancellation may take. It needs a new connection, to a server that may be unreachable.
const CANCEL_LIMIT: Duration = Duration::from_secs(1);
/// How long the statements of a dropped session may go on.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Session {
    pub(super) client: Client,
    /// Whether the default isolation is the one that the functions are written for.
    pub(super) reads_committed: bool,
    /// Whether the server is read-only, and the URL has never led to one that is not.
    pub(super) is_wrong_server: bool,
    /// Whether the URL names further hosts, to which a new connection could go.
    pub(super) has_other_hosts: bool,
    pub(super) silence: SilenceWatch,
    is_stale: AtomicBool,
    /// Held while a transaction is handed to the driver. A block is three messages, and the statement of another thread
    /// must not get between them.
    sending: Mutex<()>,
    signals: Arc<Signals>,
    /// Ends each statement, so that `pg_stat_activity` and the server's log name this process.
    comment: String,
}

/// What a session shares with the task that drives it.
#[derive(Debug, Default)]
struct Signals {
    /// How many commits have stopped waiting for a synchronous standby.
    unconfirmed: AtomicU64,
    given_up: Notify,
    dropped: Notify,
    sockets: Sockets,
}

impl Session {
    /// Drives the connection in a task of its own.
    pub(super) fn new(opened: Opened, silence: SilenceWatch) -> Self {
        let Opened { client, driver, sockets, route } = opened;
        let signals = Arc::new(Signals { sockets, ..Signals::default() });
        let comment = format!(" -- {}", process_label());
        tokio::spawn(drive(driver, Arc::clone(&signals), client.cancel_token(), route));
        Self {
            client,
            reads_committed: false,
            is_wrong_server: false,
            has_other_hosts: false,
            silence,
            is_stale: AtomicBool::new(false),
            sending: Mutex::new(()),
            signals,
            comment,
        }
    }

    pub(super) fn is_usable(&self) -> bool {
        !self.client.is_closed() && !self.is_stale.load(Ordering::Relaxed)
    }

    /// Makes the pool replace the connection. Its statements go on.
    pub(super) fn retire(&self) {
        self.is_stale.store(true, Ordering::Relaxed);
    }

    /// Returns the error for a reply that does not fit its request, and retires the connection. Its later replies may
    /// be out of step as well.
    pub(super) fn distrust(&self, what: &str) -> StoreError {
        self.retire();
        unexpected(what)
    }

    /// Follows the health of the connection. Once it is given up, it is reset, and its statements are cancelled.
    pub(super) fn health_changed(&self, health: Health) {
        self.silence.share(health);
        self.signals.sockets.follow(health);
        if health == Health::GivenUp {
            self.signals.given_up.notify_one();
        }
    }

    /// Executes a statement in a transaction of its own, which the first poll sends whole.
    pub(super) async fn execute(&self, statement: &Statement) -> Result<Vec<Row>, StatementError> {
        let unconfirmed = || self.signals.unconfirmed.load(Ordering::Relaxed);
        let before = unconfirmed();
        let mut transaction = pin!(self.transact(statement));
        let reply = poll_fn(|cx| {
            let _sending = lock(&self.sending);
            transaction.as_mut().poll(cx)
        });
        let rows = reply.await?;
        // A faulty pooler can return the rows of another client's statement. Believing its "granted" would let a body
        // run beside the holder.
        if !rows.iter().all(|row| statement.owns(row)) {
            return Err(self.distrust("it belongs to another request").into());
        }
        // The commit is on this server only, and a failover could undo it. The warning does not name its statement, so
        // every statement that was in flight counts as unknown.
        if unconfirmed() != before {
            let what = "the wait for the synchronous standby was cancelled";
            return Err(StoreError::unknown(what).into());
        }
        Ok(rows)
    }

    /// Sends a statement, in an explicit transaction block if it needs one:
    ///
    /// - to set the isolation level, if the default is another one;
    /// - to be followed by a flush on the same backend;
    /// - if it is large. PgBouncer takes the backend away when the previous statement ends, even if it has already
    ///   passed on a part of this one.
    async fn transact(&self, statement: &Statement) -> Result<Vec<Row>, StatementError> {
        let failed = |error: Error| {
            self.is_stale.fetch_or(is_stale(&error), Ordering::Relaxed);
            match StatementError::new(&error) {
                StatementError::Other(error) if self.is_wrong_server => {
                    refuse_if_read_only(error).into()
                }
                failure => failure,
            }
        };
        let client = &self.client;
        let parameters = statement.parameters();
        let sql = [statement.sql, &self.comment].concat();
        let query = client.query_typed(&sql, &parameters);
        if self.reads_committed && !statement.is_large && !statement.needs_flush {
            return query.await.map_err(failed);
        }
        let commit = if statement.needs_flush { COMMIT_AND_FLUSH } else { "COMMIT" };
        let commit = [commit, &self.comment].concat();
        let (_, rows, committed) =
            join3(client.batch_execute(BEGIN), query, client.batch_execute(&commit)).await;
        // After a failed `COMMIT`, the block may still be open, and would swallow later statements.
        self.is_stale.fetch_or(committed.is_err(), Ordering::Relaxed);
        let rows = rows.map_err(failed)?;
        match committed.map_err(failed) {
            Ok(()) => Ok(rows),
            // A flush fails after its statement has committed.
            Err(failure) if statement.needs_flush => Err(failure.after_commit()),
            Err(failure) => Err(failure),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.signals.dropped.notify_one();
    }
}

/// Drives a connection until it ends or is given up. In the latter case, its statements are cancelled. A backend that
/// is stuck in a statement does not notice a closed socket, so each reconnect would use up another of the server's
/// connections.
async fn drive(driver: Driver, signals: Arc<Signals>, statement: CancelToken, route: Route) {
    let closing = async {
        signals.dropped.notified().await;
        sleep(CLOSE_LIMIT).await;
        signals.sockets.reset();
    };
    tokio::select! {
        () = receive(driver, &signals) => {
            // A reset ends the driver too.
            if !signals.sockets.is_reset() {
                return;
            }
        }
        () = signals.given_up.notified() => {}
        () = closing => {}
    }
    for _ in 0..CANCELS {
        let cancelled = timeout(CANCEL_LIMIT, route.cancel(&statement)).await;
        // No warning, because the requests that made us give up have reported the same outage.
        if !matches!(cancelled, Ok(Ok(()))) {
            tracing::debug!("the statement of a closed connection was not cancelled");
        }
        sleep(CANCEL_DELAY).await;
    }
}

/// Polls the connection, and counts the commits whose wait for a standby was cancelled. Such a commit succeeds with a
/// warning. That warning has no code of its own and a translated text, so it is recognized by the server function that
/// raises it.
async fn receive(mut driver: Driver, signals: &Signals) {
    while let Some(message) = poll_fn(|cx| driver.poll_message(cx)).await {
        match message {
            Ok(AsyncMessage::Notice(notice)) if notice.routine() == Some("SyncRepWaitForLSN") => {
                signals.unconfirmed.fetch_add(1, Ordering::Relaxed);
            }
            Ok(_) => {}
            // No warning, because requests in flight fail, and the next request connects again.
            Err(error) => {
                return tracing::debug!(error = %explain(&error), "the connection has ended");
            }
        }
    }
}
