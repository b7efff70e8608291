//! Proxies in front of all servers of a store.

use std::time::Duration;

use harness::{Deployment, Layout, Proxy};
use lock_runtime::LockManager;

/// The silence after which a master is replaced. No case wants a failover, and a flood or a busy machine can keep a
/// master silent for a second.
pub(crate) const NO_FAILOVER: Duration = Duration::from_secs(30);

/// Proxies that belong to one case, so that its faults affect no other case. With Sentinel and Cluster, they lead to
/// new servers, so a manager of the shared store does not see these locks.
#[derive(Debug)]
pub struct Relay {
    pub(crate) url: String,
    target: Target,
}

#[derive(Debug)]
enum Target {
    /// The servers that all cases share, behind these proxies.
    Shared(Vec<Proxy>),
    /// Servers for this relay alone. Sentinels and clusters announce their proxies to every client.
    Own(Box<Deployment>),
}

impl Relay {
    pub(crate) async fn start(shared: &Deployment) -> Self {
        if let layout @ (Layout::Sentinel | Layout::Cluster) = shared.layout() {
            let own = Deployment::quick(layout).proxied().failover_after(NO_FAILOVER).start().await;
            return Self { url: own.url(), target: Target::Own(own.into()) };
        }
        let proxies: Vec<_> =
            shared.all().map(|server| Proxy::start(shared.addr(server))).collect();
        Self {
            url: shared.url_at(proxies.iter().map(Proxy::addr)),
            target: Target::Shared(proxies),
        }
    }

    /// Returns the proxies that a manager needs, which leaves out those of replicas.
    pub fn proxies(&self) -> impl Iterator<Item = &Proxy> {
        let (all, replicas) = match &self.target {
            Target::Shared(proxies) => (proxies.as_slice(), 0..0),
            Target::Own(servers) => (servers.proxies(), servers.replicas()),
        };
        all[..replicas.start].iter().chain(&all[replicas.end..])
    }

    pub(crate) async fn connect(&self) -> LockManager {
        crate::builder().connect(&self.url).await.unwrap()
    }
}
