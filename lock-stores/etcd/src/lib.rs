//! The etcd store of `lock-runtime`. Read [`transport::sessions`] first: it has the design that etcd
//! shares with ZooKeeper. `docs/maintainers/etcd-and-zookeeper-protocol.md` describes what is stored.
//!
//! An entry is a key below `<prefix>/<lock>/` whose value is the token, and a session is one of etcd's leases. The key
//! with the lowest create revision holds the lock, and that revision is the fence. `etcdctl lock` follows the same
//! rule, so the two exclude each other.
//!
//! | part | job |
//! | --- | --- |
//! | `acquire` | creates the key of a claim, and waits; start here |
//! | `lease` | begins and refreshes sessions, and knows the layout of the keys |
//! | `election` | gives a session a new lease after each election |
//! | `keys` | chooses the name of a claim's key |
//! | `records`, `inspect` | the records of `once`, and the locks of other processes |
//! | `connector`, `client`, `batches` | find a working member, send requests to it, and combine writes |
//! | `login` | keeps one token for all connections |
//! | `version`, `diagnosis` | check a member's version, and find out why it breaks new connections |
//! | `socket`, `grpc`, `messages`, `txn`, `error` | the wire format, and what etcd's errors mean |
//!
//! The client is our own, on top of tonic, because the `etcd-client` crate needs `protoc` to build.

#![allow(clippy::missing_errors_doc, reason = "each error is a message for the user of the URL")]

mod acquire;
mod batches;
mod client;
mod connector;
mod diagnosis;
mod election;
mod error;
mod grpc;
mod inspect;
mod keys;
mod lease;
mod login;
mod messages;
mod records;
mod socket;
mod txn;
mod version;

use std::sync::Arc;
use std::time::Duration;

use contract::internal::{Options, StoreErrorExt as _, TokenExt as _, now};
use contract::{Acquired, Claim, Store, StoreError, Token};
use tokio::time::sleep;
use transport::Lane;
use transport::address::ServerList;
use transport::sessions::{Entry, LockBackend, SessionBackend as _, SessionStore, Sessions};

use self::connector::Connector;
use self::inspect::KeyInspector;
use self::lease::Etcd;
use self::messages::PutRequest;
use self::records::Records;
use self::txn::Request;

/// The port of a member if the URL names none.
const DEFAULT_PORT: u16 = 2_379;
/// The beginning of all keys if the URL names none.
const DEFAULT_PREFIX: &str = "lock-runtime";

/// The delay before `verify` asks again. An election takes a second or two, so the delay need not grow.
const ELECTION_DELAY: Duration = Duration::from_millis(100);

/// Opens the store of a URL, without connecting.
pub fn open(url: &str, options: &Options) -> Result<Arc<dyn Store>, String> {
    let scheme = url.split(':').next().unwrap_or_default();
    let servers = ServerList::parse(url, DEFAULT_PORT)?;
    let connector = Connector::new(scheme, &servers, options)?;
    let prefix = if servers.path.is_empty() { DEFAULT_PREFIX } else { &servers.path };
    let manager_id = Token::random().map_err(|error| error.to_string())?.seed();
    let etcd = Arc::new(Etcd::new(connector, prefix.to_owned(), manager_id));
    let records = Box::new(Records::new(Arc::clone(&etcd)));
    Ok(Arc::new(SessionStore::new(servers.name(scheme), etcd, Some(records))))
}

impl LockBackend for Etcd {
    type Inspector = KeyInspector;

    /// Reads an arbitrary lock, which needs a leader, a valid login and permission for the prefix.
    async fn verify(&self) -> Result<(), StoreError> {
        let until = now() + self.latency().timeout();
        loop {
            match inspect::holder(self, &"lock".into()).await {
                // Members that have just started refuse requests until they have elected a leader. A service that
                // starts together with them should not fail because of that.
                Err(error) if !error.is_refused() && now() < until => {
                    sleep(ELECTION_DELAY).await;
                }
                found => return found.map(drop),
            }
        }
    }

    fn close_connections(&self) {
        self.pool.close();
    }

    async fn acquire(sessions: &Sessions<Self>, claim: &Claim) -> Result<Acquired, StoreError> {
        acquire::acquire(sessions, claim).await
    }

    /// Moves the key to a new lease that is never refreshed, so that it lasts for `keep` whether or not this process
    /// does. The key keeps its create revision, and with it the lock. Returns whether the key contained the token.
    async fn keep_released(&self, entry: &Entry<Self>, keep: Duration) -> Result<bool, StoreError> {
        let lease = self.grant(Lane::Release, keep).await?.id;
        let put = Request::Put(PutRequest::new(entry.name.as_ref(), entry.token.as_bytes(), lease));
        self.upkeep_client().await?.release(entry.name.as_ref(), entry.token, put).await
    }

    async fn inspector(sessions: &Sessions<Self>) -> Result<KeyInspector, StoreError> {
        Ok(KeyInspector(Arc::clone(&sessions.backend)))
    }
}
