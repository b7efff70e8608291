//! Locks in a cluster.

mod emptied_keys;
mod failover;
mod locks;
mod scripts;
mod slots;
mod stale_map;

use harness::{Certificates, Cluster};
use lock_runtime::LockManager;

use crate::support::unprefixed;

/// Starts a cluster, and returns it with a manager and the node that owns the key `k`.
async fn setup() -> (Cluster, LockManager, usize) {
    let cluster = Cluster::start().await;
    let locks = unprefixed().connect(cluster.url()).await.unwrap();
    let owner = cluster.owner("k").await;
    (cluster, locks, owner)
}

/// Starts a cluster whose nodes have time for their TLS handshakes. After the usual second, they would begin again.
pub(crate) async fn start_with_tls(certificates: &Certificates) -> Cluster {
    Cluster::start_with(|server| server.tls(certificates).config("cluster-node-timeout 5000")).await
}
