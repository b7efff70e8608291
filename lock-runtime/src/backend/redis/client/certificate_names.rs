//! Verifies a server that is announced by its IP address, while its certificate has only a name in the URL.
//!
//! The clusters of Azure are set up in this way, and so are machines that each run a server and a sentinel with one
//! certificate. Accepting any of these names is safe. A server with a certificate for it already tells us which
//! addresses to use, so it gains no further power.

use std::future::ready;
use std::iter;
use std::net::{IpAddr, SocketAddr};

use redis::io::AsyncDNSResolver;
use redis::{ConnectionAddr, ConnectionInfo, RedisFuture};

use super::url;

/// Returns the distinct hosts of a URL with TLS that are names, and not IP addresses.
pub(crate) fn names_in_url(servers: &[ConnectionInfo]) -> Vec<String> {
    let mut names = Vec::new();
    for server in servers {
        if let ConnectionAddr::TcpTls { host, .. } = server.addr()
            && host.parse::<IpAddr>().is_err()
            && !names.contains(host)
        {
            names.push(host.clone());
        }
    }
    names
}

/// Returns the settings that check the certificate of `server` against `name`, and the IP address to connect to.
/// Returns `None` unless the server has TLS and an IP address.
pub(super) fn under_name(name: &str, server: &ConnectionInfo) -> Option<(ConnectionInfo, IpAddr)> {
    let ConnectionAddr::TcpTls { host, port, .. } = server.addr() else { return None };
    Some((url::at(server, name, *port), host.parse().ok()?))
}

/// Resolves every name to one address. The `redis` crate needs this where it opens the socket, because it checks the
/// certificate against the host that it resolves.
pub(super) struct FixedAddress(pub(super) IpAddr);

impl AsyncDNSResolver for FixedAddress {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        _host: &'b str,
        port: u16,
    ) -> RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        Box::pin(ready(Ok(Box::new(iter::once(SocketAddr::new(self.0, port))) as _)))
    }
}
