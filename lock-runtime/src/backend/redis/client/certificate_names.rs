//! Verifies a server that is announced by its IP address, while its certificate has only a name in the URL.
//!
//! The clusters of Azure are set up in this way, and so are machines that each run a server and a sentinel with one
//! certificate. Accepting any of these names is safe. A server with a certificate for it already tells us which
//! addresses to use, so it gains no further power.

use std::future::ready;
use std::iter;
use std::net::{IpAddr, SocketAddr};

use redis::io::AsyncDNSResolver;
use redis::{AsyncConnectionConfig, ConnectionAddr, ConnectionInfo, RedisFuture};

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

/// Returns how to connect to the IP address of `server`, and check its certificate against `name`.
/// Returns `None` unless the server has TLS and an IP address.
pub(super) fn under_name(
    name: &str,
    server: &ConnectionInfo,
) -> Option<(ConnectionInfo, AsyncConnectionConfig)> {
    let ConnectionAddr::TcpTls { host, port, .. } = server.addr() else { return None };
    // The `redis` crate checks the certificate against the host that it resolves. So it gets the name as the host, and
    // a resolver that leads to the address.
    let config = AsyncConnectionConfig::new().set_dns_resolver(FixedAddress(host.parse().ok()?));
    Some((url::at(server, name, *port), config))
}

/// Resolves every name to one address.
struct FixedAddress(IpAddr);

impl AsyncDNSResolver for FixedAddress {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        _host: &'b str,
        port: u16,
    ) -> RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        Box::pin(ready(Ok(Box::new(iter::once(SocketAddr::new(self.0, port))) as _)))
    }
}
