//! The task that drives the connection of a session, and ends it.
//!
//! It watches for commits that a synchronous standby has not confirmed. When the connection is given up, it cancels
//! the running statement. A backend that is stuck in a statement does not notice a closed socket, so each reconnect
//! would otherwise use up another of the server's connections.
//!
//! A direct connection is reset before the cancellation. Behind a pooler, the cancellation comes first, because a pooler
//! ignores that of a client that has gone. There, it is left out if the server has stalled: see
//! [`Signals::should_cancel`].

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use contract::internal::lock;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_postgres::{AsyncMessage, CancelToken};
use tokio_util::sync::CancellationToken;
use transport::socket::Sockets;

use crate::error::explain;
use crate::socket::{Driver, Route};

/// How many statements to cancel on a direct connection: the server may have read the next ones before it notices the
/// end of the connection.
const CANCELS: usize = 3;
/// The delay between two cancellations, in which the server can begin its next statement.
const CANCEL_DELAY: Duration = Duration::from_millis(50);
/// How long to wait for one cancellation, or behind a pooler for all of them. Each needs a new connection, to a server
/// that may be unreachable.
const CANCEL_LIMIT: Duration = Duration::from_secs(1);
/// How long the connection of a cancellation stays open behind a pooler. The pooler closes it only when the server has
/// reacted, and PgBouncer 1.18.0 and 1.19.0 crash if we close it first. So this has to outlast a stall of the server.
const CANCEL_KEEP_OPEN: Duration = Duration::from_secs(3_600);
/// The delay before a cancellation behind a pooler. A process often exits just after it has given up a connection, as
/// in a shutdown. An exit in the middle of a cancellation would crash those versions of PgBouncer too. With the delay,
/// such a process has gone before it sends one.
const EXIT_DELAY: Duration = Duration::from_millis(300);
/// How long the statements of a dropped session may go on.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);

/// What a session shares with the task that drives it.
#[derive(Debug, Default)]
pub(super) struct Signals {
    /// How many commits have stopped waiting for a synchronous standby.
    pub(super) unconfirmed: AtomicU64,
    /// Whether there is a pooler, or may be one.
    pub(super) is_pooled: AtomicBool,
    pub(super) stage: Mutex<Stage>,
    /// Behind a pooler, how many transactions the last batch has.
    pub(super) transactions: AtomicUsize,
    pub(super) given_up: CancellationToken,
    pub(super) dropped: Notify,
    pub(super) sockets: Sockets,
}

/// How far the last batch has come.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Stage {
    /// There has been none yet.
    #[default]
    Handshake,
    /// It is sent, and its first `BEGIN` has had no reply.
    Sent,
    /// The server has replied to that `BEGIN`.
    Begun,
}

impl Signals {
    /// Whether to cancel behind a pooler. That helps if a backend is stuck in our statement, and harms if the whole
    /// server has stalled: the cancellation stays pending, and PgBouncer 1.18.0 and 1.19.0 crash if the process exits
    /// meanwhile.
    fn should_cancel(&self) -> bool {
        let is_given_up = self.given_up.is_cancelled();
        match *lock(&self.stage) {
            // The usual reason for a handshake to hang is a stalled server.
            Stage::Handshake => false,
            // Without a reply even to `BEGIN`, the server has stalled, or the pooler has no backend for us.
            Stage::Sent if is_given_up => false,
            // Otherwise, the session was dropped, and that reply may have come without being read.
            Stage::Sent | Stage::Begun => true,
        }
    }
}

/// Drives a connection until it ends, is given up, or has outlived its session by [`CLOSE_LIMIT`].
pub(super) async fn drive(
    mut driver: Driver,
    signals: Arc<Signals>,
    cancel_token: CancelToken,
    route: Route,
) {
    let closing = async {
        signals.dropped.notified().await;
        sleep(CLOSE_LIMIT).await;
    };
    tokio::select! {
        () = receive(&mut driver, &signals) => {
            // A reset ends the driver too.
            if !signals.sockets.is_reset() {
                return;
            }
        }
        () = signals.given_up.cancelled() => {}
        () = closing => {}
    }
    let reset = || {
        signals.sockets.reset();
        drop(driver); // closes a Unix socket, which has no reset
    };
    if signals.is_pooled.load(Ordering::Relaxed) {
        if !signals.should_cancel() {
            return reset();
        }
        sleep(EXIT_DELAY).await;
        // When one transaction is cancelled, the next one may get stuck.
        let count = signals.transactions.load(Ordering::Relaxed);
        let cancelling = tokio::spawn(cancel(route, cancel_token, count, CANCEL_KEEP_OPEN));
        // After this limit, a cancellation that is pending goes on in its own task.
        let _ = timeout(CANCEL_LIMIT, cancelling).await;
        reset();
    } else {
        reset();
        cancel(route, cancel_token, CANCELS, CANCEL_LIMIT).await;
    }
}

/// Sends `count` cancellations, one after another. Each has `limit` for itself.
async fn cancel(route: Route, cancel_token: CancelToken, count: usize, limit: Duration) {
    for _ in 0..count {
        // No warning, because the requests that made us give up have reported the same outage.
        if !matches!(timeout(limit, route.cancel(&cancel_token)).await, Ok(Ok(()))) {
            tracing::debug!("the statement of a closed connection was not cancelled");
        }
        sleep(CANCEL_DELAY).await;
    }
}

/// Polls the connection, and counts the commits whose wait for a standby was cancelled. Such a commit succeeds with a
/// warning. That warning has no code of its own and a translated text, so it is recognized by the server function that
/// raises it.
async fn receive(driver: &mut Driver, signals: &Signals) {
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
