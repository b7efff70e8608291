//! [`Host`]: the servers that a URL names before its path, and in `host`, `hostaddr` and `port`.

use std::mem;
use std::net::IpAddr;

use transport::address::{UrlParts, decode, port};

use super::options::UrlOptions;

const PORT: u16 = 5_432;
const AMBIGUOUS: &str = "it names different hosts before the path and in `host=`: `psql` uses only the option, but \
    other clients try both; keep the host at which your other processes lock";

#[derive(PartialEq)]
pub(super) struct Host {
    /// A name, an IP address, or the folder of a socket.
    pub(super) name: String,
    /// Replaces the look-up of the name.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

/// Returns the hosts of a URL, at least one.
///
/// The option `host` may repeat the hosts before the path, but must not name others. libpq uses only the option,
/// whereas `tokio-postgres` tries it last. With either choice, some processes would lock on another server unnoticed.
pub(super) fn read(parts: &UrlParts<'_>, options: &UrlOptions) -> Result<Vec<Host>, String> {
    let mut hosts = Vec::new();
    for (name, port) in parts.hosts()? {
        hosts.push(Host { name: decode(name)?, address: None, port: port.unwrap_or(PORT) });
    }
    let first_port = hosts.first().map_or(PORT, |host| host.port);
    hosts.retain(|host| !host.name.is_empty());

    let names = options.list("host");
    let addresses = options.list("hostaddr");
    let names = if names.is_empty() && hosts.is_empty() { &addresses } else { &names };
    let in_options =
        names.iter().map(|&name| Host { name: name.into(), address: None, port: first_port });
    let replaced =
        if names.is_empty() { Vec::new() } else { mem::replace(&mut hosts, in_options.collect()) };
    if hosts.is_empty() {
        return Err("it names no host, and `PGHOST` is not read".to_owned());
    }

    let numbers = options.list("port");
    if numbers.len() > 1 && numbers.len() != hosts.len() {
        return Err("`port` needs one value, or one for each host".to_owned());
    }
    for (host, text) in hosts.iter_mut().zip(numbers.iter().cycle()) {
        host.port = port(text)?.unwrap_or(PORT);
    }

    if !replaced.is_empty() && replaced != hosts {
        return Err(AMBIGUOUS.to_owned());
    }

    if !addresses.is_empty() && addresses.len() != hosts.len() {
        return Err("`hostaddr` needs one value for each host".to_owned());
    }
    for (host, text) in hosts.iter_mut().zip(addresses).filter(|(_, text)| !text.is_empty()) {
        host.address = Some(text.parse().map_err(|_| "`hostaddr` is not an IP address")?);
    }
    Ok(hosts)
}
