//! [`Monitor`]: notices when a server may have lost its locks.
//!
//! A restart or a failover leads to a new connection. When the monitor sees one, the manager renews all leases at once.
//! Otherwise, a holder would work on without its lock until its next renewal, which with a long ttl or with many
//! locks is far more than a second later.

use std::mem;
use std::sync::Mutex;
use std::time::Duration;

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, lock};
use futures_util::future::join_all;
use redis::Cmd;
use transport::Lane;

use super::router::Router;
use crate::client::checks;
use crate::client::connection::Connection;
use crate::client::error::Cause;

/// How long a connection may be silent before it gets a `PING`. That can be rare, because a closed connection is
/// noticed without a request. The `PING` is for a server that has vanished without closing it.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The connections on which the servers replied at the last check.
#[derive(Debug, Default)]
pub(crate) struct Monitor(Mutex<Vec<usize>>);

impl Monitor {
    /// Connects to all servers, and returns whether one of them replies again, or on a new connection. It may have
    /// restarted without its data, or be a replica that lacks the last leases. `report` gets each failure.
    pub(crate) async fn check(&self, router: &Router, report: impl Fn(StoreError)) -> bool {
        let connections = router.each_connection().await.into_iter();
        let mut replying = Vec::new();
        for reply in join_all(connections.map(async |each| self.ping(router, &each?).await)).await {
            match reply {
                Ok(id) => replying.push(id),
                Err(error) => report(error),
            }
        }
        let known = mem::replace(&mut *lock(&self.0), replying.clone());
        replying.iter().any(|id| !known.contains(id))
    }

    /// Returns the id of a connection if its server replies. A server that is still loading its data does not count
    /// yet, because renewals would fail there. A refusal does count: the user may lack the permission for `PING`.
    async fn ping(&self, router: &Router, connection: &Connection) -> Result<usize, StoreError> {
        let id = connection.id();
        if connection.silent_for() < CHECK_INTERVAL && lock(&self.0).contains(&id) {
            return Ok(id);
        }
        // A cluster node that has restarted replies to `PING`, but refuses renewals for its first seconds. It refuses any
        // other request with a key too, and a redirection shows that this is over.
        let request =
            if router.is_cluster() { Cmd::exists(checks::KEYS[0]) } else { redis::cmd("PING") };
        match connection.request(Lane::Renewal, request).await {
            Err(error)
                if !error.is_refused()
                    && !matches!(error.find_cause(), Some(Cause::Moved(_) | Cause::Ask(_))) =>
            {
                Err(error)
            }
            _ => Ok(id),
        }
    }
}
