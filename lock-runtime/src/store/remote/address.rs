//! The parts of URLs that name servers.

use std::net::{IpAddr, Ipv6Addr};

use percent_encoding::percent_decode_str;

#[cfg(any(feature = "etcd", feature = "zookeeper"))]
use super::authority;

/// Parses a host, with or without a port.
pub(crate) fn host_and_port(text: &str, default_port: u16) -> Result<(String, u16), &'static str> {
    let (host, port) = match text.strip_prefix('[').and_then(|text| text.split_once(']')) {
        Some((host, port)) if host.parse::<Ipv6Addr>().is_ok() => (host, port),
        _ => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    let is_valid = match host.parse::<IpAddr>() {
        Ok(address) => !address.is_unspecified(),
        Err(_) => host.chars().all(is_in_name),
    };
    if host.is_empty() || !is_valid {
        return Err(if host.is_empty() { "it has an empty host" } else { "invalid host" });
    }
    let port = match port.strip_prefix(':') {
        None if !port.is_empty() => None,
        None | Some("") => Some(default_port),
        Some(port) if port.starts_with('+') => None,
        Some(port) => port.parse().ok(),
    };
    Ok((host.to_owned(), port.ok_or("invalid port")?))
}

/// Decodes `%41`. A `%` without two hexadecimal digits stands for itself.
pub(crate) fn decode(text: &str) -> Result<String, String> {
    let decoded = percent_decode_str(text).decode_utf8();
    Ok(decoded.map_err(|_| "a percent-encoded part is not UTF-8")?.into_owned())
}

/// A URL that names the members of a group: `scheme://user:password@host:port,host:port/path`.
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) login: Option<(String, String)>,
    pub(crate) hosts: Vec<(String, u16)>,
    /// Without slashes at both ends.
    pub(crate) path: String,
}

#[cfg(any(feature = "etcd", feature = "zookeeper"))]
impl Group {
    /// Parses a URL, or describes what is wrong with it, without any part of a login.
    pub(crate) fn parse(url: &str, default_port: u16) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        Self::parts(rest, default_port).map_err(|problem| {
            format!(
                "the {scheme}:// URL cannot be used ({problem}); use the form \
                 {scheme}://user:password@host:{default_port},host:{default_port}/prefix, with special \
                 characters of user and password percent-encoded (`%23` for `#`)"
            )
        })
    }

    fn parts(text: &str, default_port: u16) -> Result<Self, String> {
        let (authority, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        if path.contains('@') {
            return Err("`/` comes before the `@`".to_owned());
        }
        if text.contains(['?', '#']) {
            return Err("it contains a `?` or a `#`".to_owned());
        }
        let (login, hosts) = match authority.rsplit_once('@') {
            None => (None, authority),
            Some((login, hosts)) => {
                let (user, password) = login.split_once(':').ok_or("there is no password")?;
                (Some((decode(user)?, decode(password)?)), hosts)
            }
        };
        let hosts = hosts.split(',').map(|host| host_and_port(host, default_port));
        let hosts = hosts.collect::<Result<_, _>>()?;
        Ok(Self { login, hosts, path: decode(path.trim_matches('/'))? })
    }

    /// The hosts and their ports.
    pub(crate) fn addresses(&self) -> String {
        let addresses: Vec<_> =
            self.hosts.iter().map(|(host, port)| authority(host, *port)).collect();
        addresses.join(",")
    }

    /// The URL without user and password.
    pub(crate) fn name(&self, scheme: &str) -> String {
        let path = if self.path.is_empty() { String::new() } else { format!("/{}", self.path) };
        format!("{scheme}://{}{path}", self.addresses())
    }
}

#[cfg(all(test, any(feature = "etcd", feature = "zookeeper")))]
mod tests {
    use super::*;

    #[test]
    fn reads_the_members_of_a_group() {
        let group = Group::parse("etcd://app:a%2Fb@a,[::1]:2/locks/", 2379).unwrap();
        assert_eq!(group.name("etcd"), "etcd://a:2379,[::1]:2/locks");
        assert_eq!(group.login, Some(("app".to_owned(), "a/b".to_owned())));
        for (url, problem) in [
            ("etcd://app:s3cret/1@a", "comes before the `@`"),
            ("etcd://app:s3cret@a?x=1", "contains a `?`"),
            ("etcd://app@a", "no password"),
            ("etcd://", "empty host"),
        ] {
            let error = Group::parse(url, 2379).unwrap_err();
            assert!(error.contains(problem) && !error.contains("s3cret"), "{error}");
        }
    }
}
