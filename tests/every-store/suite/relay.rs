//! Proxies in front of all servers of a store.

use std::any::Any;

use harness::Proxy;
use lock_runtime::LockManager;

/// A way to a store on which a test can disturb all connections.
#[derive(Debug)]
pub struct Relay {
    pub(crate) url: String,
    proxies: Vec<Proxy>,
    servers: Option<Box<dyn Any + Send + Sync>>,
}

impl Relay {
    /// Starts a proxy for each address in `url`.
    #[must_use]
    pub fn start(url: &str) -> Self {
        let mut relay = Self { url: url.to_owned(), proxies: Vec::new(), servers: None };
        for server in url.split(['/', '@', ',']).filter_map(|part| part.parse().ok()) {
            let proxy = Proxy::start(server);
            relay.url = relay.url.replace(&server.to_string(), &proxy.addr().to_string());
            relay.proxies.push(proxy);
        }
        assert!(!relay.proxies.is_empty(), "{url} has no address");
        relay
    }

    /// Adds proxies whose addresses clients learn from the servers.
    #[must_use]
    pub fn with_proxies(mut self, proxies: impl IntoIterator<Item = Proxy>) -> Self {
        self.proxies.extend(proxies);
        self
    }

    /// Keeps servers that were started for this relay alone.
    #[must_use]
    pub fn with_servers(mut self, servers: impl Any + Send + Sync) -> Self {
        self.servers = Some(Box::new(servers));
        self
    }

    /// Returns the proxies, in the order of the URL.
    pub fn proxies(&self) -> impl Iterator<Item = &Proxy> {
        self.proxies.iter()
    }

    pub(crate) async fn connect(&self) -> LockManager {
        crate::builder().connect(&self.url).await.unwrap()
    }
}
