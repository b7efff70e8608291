//! The Redis store of `lock-runtime`. This file opens the store for each kind of URL, and
//! `docs/maintainers/redis-protocol.md` describes what is stored.
//!
//! There are two protocols, which know nothing of each other:
//!
//! - `queue`: one server decides about a lock, and waiters stand in a fair queue. It serves a single server, Sentinel
//!   and Cluster. Start reading there.
//! - `redlock`: a majority of independent servers decides, and waiters retry at random.
//!
//! Both are built from the same parts:
//!
//! - `client` has the connections to a server, and `topology` finds the server that keeps a key.
//! - `keys` names the keys of a lock, and `reply` reads the replies of the scripts.
//! - `leases` renews on one server, and `unanswered` cleans up after an acquire without a reply.
//! - `fences` has the inputs of the next fence, and `inspect` looks locks up for operators.
//!
//! One rule holds everywhere: a client holds a lock only while the key holds its token. Every renewal and release
//! compares the token in the same atomic step, so a client whose lease has ended cannot touch the next holder's lock.

#![allow(clippy::missing_errors_doc, reason = "each error is a message for the user of the URL")]

mod client;
mod fences;
mod inspect;
mod keys;
mod leases;
mod queue;
mod redlock;
mod reply;
mod topology;
mod unanswered;

use std::sync::Arc;

use contract::Store;
use contract::internal::{Options, Throttle};
use redis::{Client, ConnectionInfo};
use tokio::sync::{Notify, watch};
use transport::Limits;

use self::client::certificate_names::names_in_url;
use self::client::config::{Approvals, Config, Epoch};
use self::client::replication::Replication;
#[cfg(feature = "tls")]
use self::client::tls;
use self::client::url;
use self::queue::QueueStore;
use self::redlock::Redlock;
use self::topology::router::Router;

/// What the model and the fuzzers of this repository need.
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals {
    pub use crate::leases::RENEW;
    pub use crate::queue::lua::{
        ACQUIRE, GROUP_ACQUIRE, GROUP_RELEASE, GROUP_RENEW, GROUP_UNLOCK, RELEASE, UNLOCK,
    };
    pub use crate::redlock::quorum::{Action, Event, Round, quorum};
    pub use crate::reply::{Acquisition, NodeEpoch, owned};
}

/// Why every topology needs a key prefix.
const SHARED_KEYS: &str = "a lock could otherwise have the name of one of your other keys in Redis";

/// Adds the certificates of the options to the settings of a server.
#[cfg(feature = "tls")]
fn secure(options: &Options, info: ConnectionInfo) -> Result<ConnectionInfo, String> {
    tls::apply(&options.certificates, info)
}

/// Refuses certificates, which the builder accepts if another store has TLS.
#[cfg(not(feature = "tls"))]
fn secure(options: &Options, info: ConnectionInfo) -> Result<ConnectionInfo, String> {
    let missing = || "certificates for Redis need the feature `tls` of lock-runtime".to_owned();
    options.certificates.is_empty().then_some(info).ok_or_else(missing)
}

fn secure_all(
    options: &Options,
    infos: Vec<ConnectionInfo>,
) -> Result<Vec<ConnectionInfo>, String> {
    infos.into_iter().map(|info| secure(options, info)).collect()
}

/// Returns the configuration of a manager's connections. They become stale when `newest_epoch` changes, which means
/// that the sentinels have named another master.
fn config(options: &Options, newest_epoch: watch::Receiver<Epoch>) -> Config {
    let limits = Limits::from(options);
    Config {
        limits,
        replication: Replication::to(options.choices.replicas.unwrap_or(0), limits),
        choices: options.choices.clone(),
        approvals: Approvals::default(),
        is_cluster: false,
        names_in_url: Vec::new(),
        #[cfg(feature = "tls")]
        tls: Some(tls::Tls::new(options.certificates.clone())),
        has_own_roots: options.certificates.roots.is_some(),
        credentials: options.credentials.clone(),
        client_name: contract::internal::connection_name(),
        is_named: Arc::default(),
        on_push: Arc::new(|_, _| {}),
        newest_epoch,
        pause: Arc::default(),
        suspected: Notify::new(),
        no_push_warning: Throttle::once(),
        no_persistence_warning: Throttle::once(),
    }
}

/// Opens the store of a URL with one server.
pub fn open_server(url: &str, options: &Options) -> Result<Arc<dyn Store>, String> {
    let info = url::server(url)?;
    open_info(info, options, config(options, no_epoch()))
}

/// Opens the store of a client that the application has created.
pub fn open_client(client: &Client, options: &Options) -> Result<Arc<dyn Store>, String> {
    let config = config(options, no_epoch());
    // The client's own TLS settings apply, unless the options replace them.
    #[cfg(feature = "tls")]
    let config = Config { tls: config.tls.filter(|_| !options.certificates.is_empty()), ..config };
    open_info(client.get_connection_info().clone(), options, config)
}

fn open_info(
    info: ConnectionInfo,
    options: &Options,
    config: Config,
) -> Result<Arc<dyn Store>, String> {
    let info = secure(options, info)?;
    options.require_choices(SHARED_KEYS, false)?;
    let name = url::name(&info);
    let router = |config| Router::server(info, config);
    Ok(Arc::new(QueueStore::new(name, options.fence_floor, config, router)))
}

/// Opens the store of a URL with sentinels.
pub fn open_sentinel(url: &str, options: &Options) -> Result<Arc<dyn Store>, String> {
    let mut settings = url::sentinels(url)?;
    settings.sentinels = secure_all(options, settings.sentinels)?;
    settings.master = secure(options, settings.master)?;
    options.require_choices(SHARED_KEYS, true)?;
    let sentinels = url::names("redis-sentinel", &settings.sentinels);
    let name = format!("{sentinels}/{}", settings.service);
    let (epochs, newest_epoch) = watch::channel(Epoch::default());
    let names_in_url = names_in_url(&settings.sentinels);
    let config = Config { names_in_url, ..config(options, newest_epoch) };
    let router = |config| Router::sentinel(settings, config, epochs);
    Ok(Arc::new(QueueStore::new(name, options.fence_floor, config, router)))
}

/// Opens the store of a URL with the nodes of a cluster.
pub fn open_cluster(url: &str, options: &Options) -> Result<Arc<dyn Store>, String> {
    let seeds = url::servers(url)?;
    let seeds = secure_all(options, seeds)?;
    options.require_choices(SHARED_KEYS, true)?;
    let name = url::names("redis-cluster", &seeds);
    let config = Config { names_in_url: names_in_url(&seeds), ..config(options, no_epoch()) };
    let router = |config| Router::cluster(seeds, config);
    Ok(Arc::new(QueueStore::new(name, options.fence_floor, config, router)))
}

/// Opens the store of a URL with independent servers.
pub fn open_redlock(url: &str, options: &Options) -> Result<Arc<dyn Store>, String> {
    options.refuse_replicas("redlock://")?;
    let servers = url::servers(url)?;
    let servers = secure_all(options, servers)?;
    let store = Redlock::new(servers, options.fence_floor, config(options, no_epoch()))?;
    options.require_choices(SHARED_KEYS, false)?;
    Ok(Arc::new(store))
}

/// Returns an epoch that never changes, for servers without sentinels.
fn no_epoch() -> watch::Receiver<Epoch> {
    watch::channel(Epoch::default()).1
}
