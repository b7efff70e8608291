//! [`Link`]: keeps a session connected, for as long as it is long enough for its locks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::connector::{Connector, no_connection};
use super::error::Found;
use crate::backend::remote::current_runtime;
use crate::backend::remote::sender::Lane;
use crate::backend::sessions::session::Session;
use crate::store::{StoreError, retry};

/// By how much a session has to be longer than the ttl of its locks. The leader ends sessions, and a follower reports
/// their requests to it only twice in a tick. Where the servers allow it, a session is another third longer.
const MARGIN: Duration = Duration::from_secs(1);
/// How often a session sends a request at least, so that each of those reports contains it.
const PING_INTERVAL: Duration = Duration::from_millis(300);
/// How often unused directories are deleted, and how many at a time.
const PRUNING: (Duration, usize) = (Duration::from_millis(500), 256);

/// The current connection of a session. Dropping it closes the session.
#[derive(Debug)]
pub(super) struct Link {
    /// Closed when the session has ended.
    connection: watch::Receiver<Arc<Connection>>,
    timeout: Duration,
}

impl Link {
    /// Begins a session for locks with this ttl, which runs on the current runtime.
    pub(super) async fn open(
        connector: Arc<Connector>,
        ttl: Duration,
    ) -> Result<Session<Self>, StoreError> {
        let connection = connector.begin(ttl * 4 / 3 + MARGIN).await?;
        check_length(&connection, ttl)?;
        let confirmed = connection.set_up().await?;
        let (current, connection) = watch::channel(Arc::new(connection));
        let link = Self { connection, timeout: connector.timeout };
        tokio::spawn(async move {
            tokio::select! {
                () = current.closed() => {}
                () = keep_connected(&connector, &current, ttl) => {}
            }
        });
        Ok(Session::new(link, ttl, confirmed))
    }

    /// Waits for a connection, but no longer than the timeout; `None` if the session has ended.
    pub(super) async fn connection(&self) -> Found<Arc<Connection>> {
        current_runtime()?;
        let mut current = self.connection.clone();
        let open = current.wait_for(|connection| !connection.driver.stop.is_cancelled());
        let open = timeout(self.timeout, open).await.map_err(|_| no_connection())?;
        Ok(open.ok().map(|connection| Arc::clone(&connection)))
    }

    pub(super) async fn ended(&self) {
        let _ = self.connection.clone().wait_for(|_| false).await;
    }
}

/// Each server applies its own limits to a session, also to one that is resumed.
fn check_length(connection: &Connection, ttl: Duration) -> Result<(), StoreError> {
    let length = connection.client.session_timeout();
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
            () = connection.driver.stop.cancelled() => {}
            () = ping(&connection) => return connection.driver.stop.cancel(),
            () = prune(connector, &connection) => {}
        }
        let Some(next) = reconnect(connector, connection, ttl).await else { return };
        current.send_replace(next);
    }
}

async fn reconnect(
    connector: &Connector,
    mut connection: Arc<Connection>,
    ttl: Duration,
) -> Option<Arc<Connection>> {
    loop {
        connection = Arc::new(connector.resume(&connection).await?);
        // A connection that is rejected here must not close the session: its holders have to stop first.
        let rejected = connection.driver.stop.clone().drop_guard();
        if let Err(error) = check_length(&connection, ttl) {
            tracing::warn!(%error, "a server has shortened a session, its locks are given up");
            return None;
        }
        // The server may lag behind the previous one, but not after a write.
        if let Ok(written) = connection.beat(Lane::Renewal).await {
            written?;
            rejected.disarm();
            return Some(connection);
        }
        retry::delay().await;
    }
}

/// Returns when the node of the session was deleted. Without a reply, the sender stops the connection.
async fn ping(connection: &Connection) {
    while !matches!(connection.ping().await, Ok(None)) {
        sleep(PING_INTERVAL).await;
    }
}

/// The servers delete empty directories as well, but only 10,000 in a minute.
async fn prune(connector: &Connector, connection: &Connection) {
    let (interval, at_once) = PRUNING;
    loop {
        sleep(interval).await;
        let unused = stream::iter(connector.tree.take_unused());
        unused.for_each_concurrent(at_once, |directory| connection.prune(directory)).await;
    }
}
