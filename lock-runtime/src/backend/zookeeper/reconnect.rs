//! [`ReconnectingClient`]: keeps a session connected.
//!
//! A connection counts as lost when its socket fails, when the server has been silent for one timeout or for half of
//! the session, or when a claim finds that the login has changed. All three cancel `socket.stop`. The session pings all
//! the time, so a silent server is noticed even while no lock is used. The first session to notice stops the others at
//! that server too.
//!
//! [`keep_connected`] then resumes the session on a server that replies, and requests wait up to one timeout for that.
//! It goes on trying until a server reports that the session has ended, or the session is dropped. Holders do not
//! depend on this to stop in time: their leases run out when refreshes fail.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::connector::{Connector, RECONNECT_BACKOFF};
use super::error::Found;
use crate::backend::remote::current_runtime;
use crate::backend::remote::sender::Lane;
use crate::backend::sessions::session::Session;
use crate::background::restart_after_panic;
use crate::store::StoreError;

/// By how much a session has to be longer than the ttl of its locks. The leader ends sessions, and a follower reports
/// their activity to it only twice in a tick, so the leader's view may be half a tick old. That is one second with the
/// default tick.
const MARGIN: Duration = Duration::from_secs(1);
/// How often a session sends a request at least, so that each of the follower's reports includes it.
const PING_INTERVAL: Duration = Duration::from_millis(300);
/// How often unused directories are deleted.
const PRUNE_INTERVAL: Duration = Duration::from_millis(500);
/// How many directories are deleted at a time. These requests pass waiting acquires, so their number is limited.
const MAX_PRUNED_AT_ONCE: usize = 256;

/// The current connection of a session. Dropping it closes the session.
#[derive(Debug)]
pub(super) struct ReconnectingClient {
    /// Closed when the session has ended.
    connection: watch::Receiver<Arc<Connection>>,
    timeout: Duration,
}

impl ReconnectingClient {
    /// Begins a session for locks with this ttl, which runs on the current runtime.
    pub(super) async fn open(
        connector: Arc<Connector>,
        ttl: Duration,
    ) -> Result<Session<Self>, StoreError> {
        // The extra third is a reserve. It is not required, so that the longest ttl is close to the server's limit, and
        // the session counts as lasting only for the ttl.
        let connection = connector.begin(ttl * 4 / 3 + MARGIN).await?;
        check_length(&connection, ttl)?;
        let confirmed = connection.set_up().await?;
        let (current, connection) = watch::channel(Arc::new(connection));
        let client = Self { connection, timeout: connector.timeout };
        tokio::spawn(async move {
            tokio::select! {
                () = current.closed() => {}
                () = restart_after_panic("session", || keep_connected(&connector, &current, ttl)) => {}
            }
        });
        Ok(Session::new(client, ttl, confirmed))
    }

    /// Waits for a connection, but no longer than the timeout; `None` if the session has ended.
    pub(super) async fn connection(&self) -> Found<Arc<Connection>> {
        current_runtime()?; // outside Tokio, the timer below would panic
        let mut current = self.connection.clone();
        let open = current.wait_for(|connection| !connection.socket.stop.is_cancelled());
        let open = timeout(self.timeout, open).await.map_err(|_| StoreError::no_connection())?;
        Ok(open.ok().map(|connection| Arc::clone(&connection)))
    }

    /// Waits until the session has ended, which closes the channel.
    pub(super) async fn ended(&self) {
        let _ = self.connection.clone().wait_for(|_| false).await;
    }
}

/// Checks that the session is long enough for its locks. A server silently clamps the length to its own limits, also
/// when a session is resumed. The session could then end while a holder still trusts its lease.
fn check_length(connection: &Connection, ttl: Duration) -> Result<(), StoreError> {
    let length = connection.socket.ticket.length;
    if ttl + MARGIN <= length {
        return Ok(());
    }
    let what = format!(
        "a ttl of {ttl:?} is too long for the sessions of this server, which last {length:?} at \
         most; raise its `maxSessionTimeout`"
    );
    Err(StoreError::refused(what))
}

/// Replaces each lost connection, until the session has ended.
async fn keep_connected(
    connector: &Connector,
    current: &watch::Sender<Arc<Connection>>,
    ttl: Duration,
) {
    loop {
        let connection = Arc::clone(&current.borrow());
        tokio::select! {
            () = connection.socket.stop.cancelled() => {}
            // Without its heartbeat node, the session cannot be refreshed. It is abandoned but not closed, so that its
            // locks stay taken until their holders have stopped.
            () = ping(&connection) => return connection.socket.stop.cancel(),
            () = prune(connector, &connection) => {}
        }
        let Some(next) = reconnect(connector, connection, ttl).await else { return };
        current.send_replace(next);
    }
}

/// Resumes a session on a new connection; `None` if it has ended, or can no longer be used.
async fn reconnect(
    connector: &Connector,
    mut connection: Arc<Connection>,
    ttl: Duration,
) -> Option<Arc<Connection>> {
    loop {
        connection = Arc::new(connector.resume(&connection).await?);
        // Dropping a working socket closes the session, which would free its locks while their holders still work. This
        // guard stops the socket first, so that a session that is rejected below just expires.
        let rejected = connection.socket.stop.clone().drop_guard();
        if let Err(error) = check_length(&connection, ttl) {
            tracing::warn!(%error, "a server has shortened a session, its locks are given up");
            return None;
        }
        // The new server may lag behind the previous one, and not show this session's latest nodes. Once it has
        // answered a write, it has caught up.
        if let Ok(written) = connection.write_heartbeat(Lane::Renewal).await {
            written?;
            rejected.disarm();
            return Some(connection);
        }
        sleep(RECONNECT_BACKOFF.jittered(0)).await;
    }
}

/// Pings until the heartbeat node is found deleted. Errors are ignored here, because the sender stops a connection that
/// does not reply.
async fn ping(connection: &Connection) {
    while !matches!(connection.ping().await, Ok(None)) {
        sleep(PING_INTERVAL).await;
    }
}

/// Deletes the directories of locks that are no longer used. The servers delete empty containers too, but only 10,000
/// in a minute, so they would pile up under a service with many different keys.
async fn prune(connector: &Connector, connection: &Connection) {
    loop {
        sleep(PRUNE_INTERVAL).await;
        let unused = stream::iter(connector.tree.take_unused());
        unused
            .for_each_concurrent(MAX_PRUNED_AT_ONCE, |directory| connection.prune(directory))
            .await;
    }
}
