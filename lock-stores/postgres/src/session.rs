//! [`Session`]: executes statements on one connection, in order, each in a transaction of its own.
//!
//! A transaction is always sent whole, without waiting for a reply in between. So a caller that is dropped or suspended
//! cannot leave one open with its rows locked. No setting is changed beyond a transaction, because a pooler may pass
//! the backend on to other clients.
//!
//! On a direct connection, a batch is also sent while earlier ones are still unanswered. Behind a pooler, the backend
//! must never be idle while more is on its way. PgBouncer before 1.21 takes an idle backend for free, even if it has
//! passed on a further request. If our connection ended then, the next client of that backend would get our reply, and
//! each later query would get the reply to the one before it. So there:
//!
//! - A batch is sent only when the previous one has been answered.
//! - The transactions of a batch are *chained*: the message that commits one also begins the next.
//!
//! The task in [`driving`] reads the replies, and closes the connection.

mod driving;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, lock, process_label};
use futures_util::future::{join_all, join3};
use tokio::sync::Mutex as AsyncMutex;
use tokio_postgres::{Client, Error, Row};
use transport::{Health, SilenceWatch};

use self::driving::{Signals, Stage, drive};
use super::error::{StatementError, is_stale, refuse_if_read_only, text};
use super::socket::Opened;
use super::statement::{Statement, run_until_ready, unexpected};

/// The functions need `read committed`: after locking a row, their next statement has to see what was committed
/// meanwhile. The timeout frees the rows if the network fails just before the `COMMIT`.
const BEGIN: &str =
    "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '2s'";
/// One message, so that a pooler gives both transactions to the same backend.
const COMMIT_AND_FLUSH: &str = "COMMIT; SELECT lock_runtime.flush()";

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
    /// Behind a pooler, this is held until a batch has been answered. It is granted in order of arrival.
    turn: AsyncMutex<()>,
    signals: Arc<Signals>,
    /// Ends each statement, so that `pg_stat_activity` and the server's log name this process.
    comment: String,
}

/// The place of a transaction in a chain. On a direct connection, each stands alone.
#[derive(Clone, Copy)]
struct Chain<'a> {
    /// Whether the commit of the previous transaction begins this one.
    has_previous: bool,
    /// Whether the commit of this transaction begins the next one.
    has_next: bool,
    /// The error of a `BEGIN` in this batch, shared by all its transactions. A pooler that closes the connection sends
    /// its reason as the reply to `BEGIN`. The statements behind that only learn that the connection is closed.
    begin_error: &'a OnceLock<Error>,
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
            turn: AsyncMutex::new(()),
            signals,
            comment,
        }
    }

    /// Chooses between the rules for a pooler and those for a direct connection. Call this before the first
    /// [`execute`](Self::execute).
    pub(super) fn set_pooled(&self, is_pooled: bool) {
        self.signals.is_pooled.store(is_pooled, Ordering::Relaxed);
    }

    pub(super) fn is_pooled(&self) -> bool {
        self.signals.is_pooled.load(Ordering::Relaxed)
    }

    /// Whether nothing more can be sent. Behind a pooler, that begins before the socket is closed.
    pub(super) fn is_closed(&self) -> bool {
        self.client.is_closed() || self.signals.given_up.is_cancelled()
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

    /// Follows the health of the connection. Once it is given up, [`drive`] closes it.
    pub(super) fn health_changed(&self, health: Health) {
        self.silence.share(health);
        if health == Health::GivenUp && self.is_pooled() {
            // `drive` resets the socket after the cancellation. This covers a process that ends before then.
            self.signals.sockets.reset_on_close(true);
        } else {
            self.signals.sockets.follow(health);
        }
        if health == Health::GivenUp {
            self.signals.given_up.cancel();
        }
    }

    /// Executes the statements of a batch, each in a transaction of its own, and calls `on_success` after each that
    /// succeeds. On a direct connection, the first poll sends them. Behind a pooler, they wait for their turn.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe behind a pooler: a drop unlocks `turn` before the reply, so the next batch would be sent too
    /// early. The `Sender` drops the future only when nothing more is sent on the connection.
    pub(super) async fn execute(
        &self,
        statements: &[Statement],
        on_success: impl Fn(),
    ) -> Vec<Result<Vec<Row>, StatementError>> {
        let is_pooled = self.is_pooled();
        let begin_error = OnceLock::new();
        let execute = async |(index, statement)| {
            let chain = Chain {
                has_previous: is_pooled && index > 0,
                has_next: is_pooled && index + 1 < statements.len(),
                begin_error: &begin_error,
            };
            self.execute_one(statement, chain).await.inspect(|_| on_success())
        };
        // The driver sends each message when its future is first polled. So `join_all` here and `join3` in
        // `transact` have to poll their futures in order, or a statement could land outside its block of the chain.
        let all = join_all(statements.iter().enumerate().map(execute));
        if !is_pooled {
            return all.await;
        }
        let in_turn = async {
            let _turn = self.turn.lock().await;
            self.signals.transactions.store(statements.len(), Ordering::Relaxed);
            all.await
        };
        // Without this, the statements of a connection that is given up would fail only when `drive` closes the socket,
        // which it keeps open for the cancellations.
        tokio::select! {
            biased;
            () = self.signals.given_up.cancelled() => {
                let error = StoreError::disconnected("the silent connection was given up");
                vec![Err(error.into()); statements.len()]
            }
            replies = in_turn => replies,
        }
    }

    /// Sends a transaction whole with the first poll, and checks its reply.
    async fn execute_one(
        &self,
        statement: &Statement,
        chain: Chain<'_>,
    ) -> Result<Vec<Row>, StatementError> {
        let unconfirmed = || self.signals.unconfirmed.load(Ordering::Relaxed);
        let before = unconfirmed();
        let mut transaction = pin!(self.transact(statement, chain));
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
    /// - behind a pooler. If the statement fails, the driver returns before the server is ready for the next one.
    ///   A `COMMIT` can be awaited to its end, with [`run_until_ready`];
    /// - if it is large, in case the handshake has missed a pooler. PgBouncer takes the backend away when the previous
    ///   statement ends, even if it has already passed on a part of this one.
    async fn transact(
        &self,
        statement: &Statement,
        chain: Chain<'_>,
    ) -> Result<Vec<Row>, StatementError> {
        let failed = |error: Error| {
            self.is_stale.fetch_or(is_stale(&error), Ordering::Relaxed);
            // The reason becomes the message, but the outcome stays unknown: the statement may have run although its
            // `BEGIN` has failed.
            if let Some(reason) = chain.begin_error.get().filter(|_| error.is_closed()) {
                return StoreError::disconnected(text(reason)).into();
            }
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
        let needs_block = !self.reads_committed
            || statement.needs_flush
            || self.is_pooled()
            || statement.is_large;
        if !needs_block {
            return query.await.map_err(failed);
        }
        let commit = match (statement.needs_flush, chain.has_next) {
            (false, false) => "COMMIT".to_owned(),
            (true, false) => COMMIT_AND_FLUSH.to_owned(),
            (false, true) => format!("COMMIT; {BEGIN}"),
            // The flush needs a block here, or it would become a part of the next transaction.
            (true, true) => format!("COMMIT; BEGIN; SELECT lock_runtime.flush(); COMMIT; {BEGIN}"),
        } + &self.comment;
        let begin = async {
            if chain.has_previous {
                return;
            }
            *lock(&self.signals.stage) = Stage::Sent;
            match client.batch_execute(BEGIN).await {
                Ok(()) => *lock(&self.signals.stage) = Stage::Begun,
                Err(error) => _ = chain.begin_error.set(error),
            }
        };
        let ((), rows, committed) = join3(begin, query, run_until_ready(client, &commit)).await;
        // After a failed `COMMIT`, the block may still be open, and would swallow later statements.
        self.is_stale.fetch_or(committed.is_err(), Ordering::Relaxed);
        let rows = rows.map_err(failed)?;
        match committed.map_err(failed) {
            Ok(_) => Ok(rows),
            // A flush, or the next `BEGIN`, fails after this statement has committed.
            Err(failure) if statement.needs_flush || chain.has_next => Err(failure.after_commit()),
            Err(failure) => Err(failure),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.signals.dropped.notify_one();
    }
}
