//! Verifies a server that is announced by its IP address, while its certificate has only a name in the URL.
//!
//! The clusters of Azure are set up in this way, and so are machines that each run a server and a sentinel with one
//! certificate. Accepting any of these names is safe. A server with a certificate for it already tells us which
//! addresses to use, so it gains no further power.

use std::net::IpAddr;

use redis::{ConnectionAddr, ConnectionInfo};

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

/// Returns the settings that check the certificate of `server` against `name`. Returns `None` unless the server has TLS
/// and an IP address.
pub(super) fn under_name(name: &str, server: &ConnectionInfo) -> Option<ConnectionInfo> {
    let ConnectionAddr::TcpTls { host, port, .. } = server.addr() else { return None };
    host.parse::<IpAddr>().is_ok().then(|| url::at(server, name, *port))
}
