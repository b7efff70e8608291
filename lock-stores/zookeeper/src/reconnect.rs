//! [`ReconnectingClient`]: keeps a session connected.
//!
//! A connection counts as lost when its socket fails, when it is [given up](Health), when the server has been silent
//! for [longer than the session can bear](Ticket::max_silence), or when a claim finds that the login has changed. All
//! of these cancel `socket.stop`. The session pings all the time, so a silent server is noticed even while no lock is
//! used.
//!
//! [`keep_connected`] then resumes the session on a server that replies, and requests wait for that as long as the
//! server's limit allows: one timeout, or more if the server is slow. It goes on trying until a server reports that the
//! session has ended, or the session is dropped. Holders do not depend on this to stop in time: their leases run out
//! when refreshes fail.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, now, patience, restart_after_panic};
use futures_util::stream::{self, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use transport::sessions::Session;
use transport::{Event, Health, Lane, Latency, Purpose, current_runtime};

use super::connection::Connection;
use super::connector::{Connector, RECONNECT_BACKOFF};
use super::error::Found;
use super::socket::{MARGIN, Ticket};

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
    latency: Latency,
}

impl ReconnectingClient {
    /// Begins a session for locks with this ttl, which runs on the current runtime.
    pub(super) async fn open(
        connector: Arc<Connector>,
        ttl: Duration,
    ) -> Result<Session<Self>, StoreError> {
        // The extra third is a reserve. It is not required, so that the longest ttl is close to the server's limit, and
        // the session counts as lasting only for the ttl.
        let connection =
            connector.begin(Ticket::for_new_session(ttl * 4 / 3 + MARGIN, ttl)).await?;
        check_length(&connection, ttl)?;
        let confirmed = touching(&connection, connection.set_up()).await?;
        let (current, connection) = watch::channel(Arc::new(connection));
        let client = Self { connection, latency: connector.latency.clone() };
        tokio::spawn(async move {
            tokio::select! {
                () = current.closed() => {}
                () = restart_after_panic("session", || keep_connected(&connector, &current, ttl)) => {}
            }
        });
        Ok(Session::new(client, ttl, confirmed))
    }

    /// Waits for a healthy connection, but no longer than for a reply; `None` if the session has ended.
    pub(super) async fn connection(&self) -> Found<Arc<Connection>> {
        self.in_time(async {
            loop {
                let connection = self.open_connection().await?;
                let (progress, stop) = (connection.progress(), &connection.socket.stop);
                if progress.health() != Health::Suspect {
                    return Some(connection);
                }
                Box::pin(stop.run_until_cancelled(progress.leaves(Health::Suspect))).await;
            }
        })
        .await
    }

    /// Like [`connection`](Self::connection), but accepts a suspect one, because a renewal does no harm if it is late.
    ///
    /// On a slow server, a lease could end before a reply counts as overdue. So the session looks for another server
    /// once a reply has been missing for about `retry_after`. That time is raised to at least one
    /// timeout, because each trial session costs ZooKeeper a commit.
    pub(super) async fn connection_for_renewal(
        &self,
        retry_after: Duration,
    ) -> Found<Arc<Connection>> {
        let retry_after =
            self.latency.limit(Purpose::Renewal(retry_after)).max(self.latency.timeout());
        let current = Arc::clone(self.connection.borrow().progress());
        current.note(Event::Renewing { retry_after });
        self.in_time(self.open_connection()).await
    }

    async fn open_connection(&self) -> Option<Arc<Connection>> {
        let mut current = self.connection.clone();
        let open = current.wait_for(|connection| !connection.socket.stop.is_cancelled()).await;
        open.ok().map(|connection| Arc::clone(&connection))
    }

    async fn in_time<F: Future>(&self, wait: F) -> Result<F::Output, StoreError> {
        current_runtime()?; // outside Tokio, the timer below would panic
        let began = now();
        timeout(self.latency.limit(Purpose::Reply), wait).await.map_err(|_| {
            self.latency.record_unreachable(began);
            StoreError::no_connection()
        })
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
            () = supervise(connector, &connection) => {}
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
        if let Ok(written) = touching(&connection, connection.write_heartbeat(Lane::Renewal)).await
        {
            written?;
            rejected.disarm();
            return Some(connection);
        }
        sleep(RECONNECT_BACKOFF.jittered(0)).await;
    }
}

/// Gives a suspect connection up as soon as a server shows that it works. A session has only one connection at a time,
/// so unlike in a pool, its replacement cannot be opened alongside it.
async fn supervise(connector: &Connector, connection: &Connection) {
    let Connection { socket, logins, .. } = connection;
    let progress = connection.progress();
    while progress.health() != Health::GivenUp {
        let silence = socket.silence.renewed();
        tokio::select! {
            () = progress.leaves(Health::Healthy) => {}
            () = silence.moved() => progress.note(Event::OtherGivenUp),
        }
        tokio::select! {
            biased;
            () = progress.leaves(Health::Suspect) => {}
            () = connector.await_working_server(&socket.ticket, logins) => progress.note(Event::ReplacementPossible),
        }
    }
}

/// Pings until the heartbeat node is found deleted. Errors are ignored here, because a connection without replies is
/// given up.
async fn ping(connection: &Connection) {
    let ping = || touching(connection, patience::unlimited(connection.ping()));
    while !matches!(ping().await, Ok(None)) {
        sleep(PING_INTERVAL).await;
    }
}

/// Awaits a reply, and keeps the session active meanwhile. With late replies, pings that waited for each other would be
/// too far apart for the [`MARGIN`].
async fn touching<F: Future>(connection: &Connection, reply: F) -> F::Output {
    let mut reply = pin!(reply);
    loop {
        match timeout(PING_INTERVAL, reply.as_mut()).await {
            Ok(reply) => return reply,
            Err(_) => connection.touch(),
        }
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
