//! The ZooKeeper store of `lock-runtime`. Read [`transport::sessions`] first: it has the design that ZooKeeper
//! shares with etcd. `docs/maintainers/etcd-and-zookeeper-protocol.md` describes what is stored.
//!
//! An entry is an ephemeral sequential node below `<root>/<lock>`. The node with the lowest number holds the lock, and
//! the number of the transaction that created it (its zxid) is the fence. The nodes are named as Curator names them, so
//! the two exclude each other.
//!
//! One fact shapes much of this code: **only the leader ends sessions, but any server answers reads by itself.** A
//! server that is cut off may go on answering for a session that has ended. So only a write proves that a session is
//! alive, and each session has a *heartbeat node* that exists to be written.
//!
//! | part | job |
//! | --- | --- |
//! | `acquire` | creates the node of a claim, and waits; start here |
//! | `session` | begins and refreshes sessions |
//! | `reconnect` | notices that the connection of a session is lost, and replaces it |
//! | `connector` | chooses a server, to begin a session or to resume one |
//! | `diagnosis` | finds out whether a server accepts sessions, and why it does not |
//! | `own_thread` | runs the first check of the servers, before the manager's thread exists |
//! | `connection`, `pipeline` | send requests, and combine them into transactions |
//! | `client`, `watches` | the operations of ZooKeeper, and the events that it sends |
//! | `socket`, `wire` | the handshake and the task of one connection; the bytes of a message |
//! | `node`, `tree` | the names and contents of entries; the directories and their permissions |
//! | `inspect`, `error` | the locks of other processes; what ZooKeeper's errors mean |

#![allow(clippy::missing_errors_doc, reason = "each error is a message for the user of the URL")]

mod acquire;
mod client;
mod connection;
mod connector;
mod diagnosis;
mod error;
mod inspect;
mod node;
mod own_thread;
mod pipeline;
mod reconnect;
mod session;
mod socket;
mod tree;
mod watches;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use contract::internal::patience::{self, Caller, Patience};
use contract::internal::{Options, now};
use contract::{Acquired, Claim, Store, StoreError};
use transport::address::ServerList;
use transport::sessions::{Entry, LockBackend, SessionStore, Sessions};
use transport::{Lane, Purpose};

use self::inspect::NodeInspector;
use self::node::Content;
use self::session::ZooKeeper;
use self::socket::Ticket;

/// The port of a server if the URL names none.
const DEFAULT_PORT: u16 = 2_181;
/// The node above all locks if the URL names none.
const DEFAULT_ROOT: &str = "lock-runtime";

/// Opens the store of a URL, without connecting.
pub fn open(url: &str, options: &Options) -> Result<Arc<dyn Store>, String> {
    let servers = ServerList::parse(url, DEFAULT_PORT)?;
    let root = if servers.path.is_empty() { DEFAULT_ROOT } else { &servers.path };
    let zookeeper = Arc::new(ZooKeeper::new(&servers, format!("/{root}"), options));
    // There are no records, because ZooKeeper's nodes do not expire by default.
    Ok(Arc::new(SessionStore::new(servers.name("zookeeper"), zookeeper, None)))
}

impl LockBackend for ZooKeeper {
    type Inspector = NodeInspector;

    /// Checks that a session can create nodes below the root. The session is closed again at once: the manager's thread
    /// does not run yet, and the ttls of the locks are not known.
    async fn verify(&self) -> Result<(), StoreError> {
        let connector = Arc::clone(&self.connector);
        let limits = self.connector.latency.limits();
        own_thread::run(async move {
            let ticket = Ticket::for_new_session(limits.of(Purpose::CheckSession), Duration::ZERO);
            let connection = connector.begin_within(limits.connect.into(), ticket).await?;
            // The caller's patience does not reach this thread.
            let limit = limits.of(Purpose::CheckOneServer);
            let patience = Patience::new(Caller::Connect { limit }, now());
            patience::scope(patience, connection.set_up()).await.map(drop)
        })
        .await
    }

    /// Makes the current runtime the one on which sessions run.
    fn start(&self) {
        self.runtime.send_replace(tokio::runtime::Handle::try_current().ok());
    }

    async fn acquire(sessions: &Sessions<Self>, claim: &Claim) -> Result<Acquired, StoreError> {
        acquire::acquire(sessions, claim).await
    }

    /// Writes into the node how long it is kept. If this process exits, the next claim deletes the node after that
    /// time, instead of waiting for the end of the session.
    async fn keep_released(&self, entry: &Entry<Self>, keep: Duration) -> Result<bool, StoreError> {
        let connection = entry.session().handle.connection().await?;
        let Some((connection, number)) = connection.zip(entry.creation.number()) else {
            return Ok(false);
        };
        let path = node::path(&entry.name, number);
        let content = Content::Kept(keep).to_bytes();
        Ok(connection.write(Lane::Release, path, content).await?.is_some())
    }

    async fn inspector(sessions: &Sessions<Self>) -> Result<NodeInspector, StoreError> {
        NodeInspector::new(sessions).await
    }
}
