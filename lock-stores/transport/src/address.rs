//! Splits the URLs of all stores, which may name several hosts. A standard URL parser accepts only one.
//!
//! Most of the checks protect the password. If it contains an unencoded `/`, `?` or `#`, the rest of it looks like a
//! path, an option or a port, and would appear in errors and in the name of the store. So such a URL is rejected, and
//! errors describe the problem without quoting the URL.

use std::net::IpAddr;

use percent_encoding::percent_decode_str;

use super::authority;

/// The parts of `scheme://user:password@host:port,host:port/path?query`, still encoded. Missing ones are empty.
///
/// Errors quote none of them: after an unencoded delimiter in a password, any part may be the rest of it.
pub struct UrlParts<'a> {
    pub user: &'a str,
    pub password: Option<&'a str>,
    pub hosts: &'a str,
    /// With its leading slash.
    pub path: &'a str,
    pub query: &'a str,
}

impl<'a> UrlParts<'a> {
    /// Splits a URL, and fails if a part of the password seems to have ended up in the path.
    pub fn split(url: &'a str) -> Result<Self, &'static str> {
        let (_, rest) = url.split_once("://").ok_or("it has no scheme")?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        // An `@` in the path usually means that the password contains a `/`. The exception is the path of a Unix
        // socket, which has no host before it and may contain an `@`.
        let is_login = |text: &str| !authority.is_empty() || text.contains(':');
        if path.rsplit_once('@').is_some_and(|(before, _)| is_login(before)) {
            return Err("`/` comes before the `@`");
        }
        if contains_password(path) {
            return Err("there is no `?` before the options");
        }
        // The last `@` ends the login, so an unencoded one in the password does no harm.
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').unzip();
        Ok(Self { user: user.unwrap_or(login), password, hosts, path, query })
    }

    /// Returns each host, without brackets, and its port.
    pub fn hosts(&self) -> Result<Vec<(&'a str, Option<u16>)>, &'static str> {
        let split = |text: &'a str| {
            let bracketed = text.strip_prefix('[').and_then(|text| text.split_once(']'));
            let (host, rest) =
                bracketed.unwrap_or_else(|| text.split_at(text.find(':').unwrap_or(text.len())));
            match rest.strip_prefix(':') {
                None if !rest.is_empty() => Err("invalid port"),
                text => Ok((host, port(text.unwrap_or_default())?)),
            }
        };
        self.hosts.split(',').map(str::trim).map(split).collect()
    }

    /// Returns the hosts and their ports, if each is a name or an IP address.
    ///
    /// Hosts appear in errors and in the name of the store. Without the check of their characters, text after a wrong
    /// delimiter, as in `host&password=secret`, would pass as a host and be logged.
    pub fn servers(&self, default_port: u16) -> Result<Vec<(String, u16)>, &'static str> {
        let is_in_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
        let server = |(host, port): (&str, Option<u16>)| match host.parse::<IpAddr>() {
            _ if host.is_empty() => Err("it has an empty host"),
            Ok(address) if address.is_unspecified() => Err("invalid host"),
            Err(_) if !host.chars().all(is_in_name) => Err("invalid host"),
            _ => Ok((host.to_owned(), port.unwrap_or(default_port))),
        };
        self.hosts()?.into_iter().map(server).collect()
    }

    /// Returns the decoded options in order. The error for an unknown option ends with `help`.
    pub fn options(
        &self,
        known: &[&'static str],
        help: &str,
    ) -> Result<Vec<(&'static str, String)>, String> {
        let mut options: Vec<(&str, _)> = Vec::new();
        for option in self.query.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            let name = decode(name)?;
            if let Some(known) = known.iter().find(|known| **known == name) {
                options.push((*known, decode(value)?));
            } else if self.query.contains('@') {
                return Err("`?` comes before the `@`, or an option is unknown".into());
            } else {
                // Naming the option helps with a typo. But after `password=a&b`, the "option" `b` is the rest of the
                // password.
                let is_plain_name =
                    name.chars().all(|c| c.is_ascii_alphabetic() || "_-".contains(c));
                let may_be_secret = options.iter().any(|(earlier, _)| {
                    ["pass", "secret", "_key"].iter().any(|word| earlier.contains(word))
                });
                let name = if is_plain_name && !may_be_secret { &format!(" `{name}`") } else { "" };
                return Err(format!("unknown option{name}: {help}"));
            }
        }
        Ok(options)
    }
}

/// Whether a wrong delimiter has put a password option into a part that errors and logs show.
pub fn contains_password(part: &str) -> bool {
    let part = part.to_ascii_lowercase();
    part.contains("pass=") || part.contains("password=")
}

/// Describes the problem of a URL, and the form that should follow its `://`.
pub fn explain(url: &str, problem: &str, form: &str) -> String {
    let scheme = url.split(':').next().unwrap_or_default();
    let encode = ", with special characters of user and password percent-encoded (`%23` for `#`)";
    let encode = if url.contains('@') { encode } else { "" };
    let once = if is_list_of_urls(url) {
        "; write the scheme only once, before the first host"
    } else {
        ""
    };
    format!(
        "the {scheme}:// URL cannot be used ({problem}); use the form {scheme}://{form}{encode}{once}"
    )
}

/// Whether each host has a scheme of its own, as in `redis://a,redis://b`.
pub fn is_list_of_urls(url: &str) -> bool {
    url.split_once(',').is_some_and(|(_, others)| others.contains("://"))
}

/// Parses a port, which may be empty.
pub fn port(text: &str) -> Result<Option<u16>, &'static str> {
    let text = decode(text).map_err(|_| "invalid port")?;
    (!text.is_empty()).then(|| text.parse().map_err(|_| "invalid port")).transpose()
}

/// Decodes `%41`. A `%` without two hexadecimal digits stands for itself.
pub fn decode(text: &str) -> Result<String, String> {
    let decoded = percent_decode_str(text).decode_utf8();
    Ok(decoded.map_err(|_| "a percent-encoded part is not UTF-8")?.into_owned())
}

/// A URL of etcd or ZooKeeper, which lists the servers: `scheme://user:password@host:port,host:port/path`.
#[derive(Debug)]
pub struct ServerList {
    pub login: Option<(String, String)>,
    pub hosts: Vec<(String, u16)>,
    /// Without slashes at both ends.
    pub path: String,
}

impl ServerList {
    /// Parses a URL, or describes what is wrong with it, without any part of a login.
    pub fn parse(url: &str, default_port: u16) -> Result<Self, String> {
        let form = format!("user:password@host:{default_port},host:{default_port}/prefix");
        let list =
            Self::read(url, default_port).map_err(|problem| explain(url, &problem, &form))?;
        // The path begins at the first `/`, and so has swallowed the further servers. Two orders of the same servers would
        // not exclude each other.
        if is_list_of_urls(url) || UrlParts::split(url)?.path.contains(',') {
            let path = list.path.replace('%', "%25").replace('/', "%2F").replace(',', "%2C");
            return Err(format!(
                "the URL repeats its scheme or its path; write it as `{form}`; if this service has run with that URL, \
                 keep its locks and records by adding `/{path}` after the last server"
            ));
        }
        Ok(list)
    }

    /// Parses a URL, and returns only the problem if it is invalid.
    fn read(url: &str, default_port: u16) -> Result<Self, String> {
        let parts = UrlParts::split(url)?;
        if !parts.query.is_empty() || url.contains('#') {
            return Err("it contains a `?` or a `#`".to_owned());
        }
        let login = match (parts.user, parts.password) {
            ("", None) => None,
            (_, None) => return Err("there is no password".to_owned()),
            (user, Some(password)) => Some((decode(user)?, decode(password)?)),
        };
        let path = decode(parts.path.trim_matches('/'))?;
        Ok(Self { login, hosts: parts.servers(default_port)?, path })
    }

    /// Returns `host:port,host:port`.
    pub(crate) fn addresses(&self) -> String {
        let addresses: Vec<_> =
            self.hosts.iter().map(|(host, port)| authority(host, *port)).collect();
        addresses.join(",")
    }

    /// Returns the URL without user and password, for errors and logs.
    pub fn name(&self, scheme: &str) -> String {
        let path = if self.path.is_empty() { String::new() } else { format!("/{}", self.path) };
        format!("{scheme}://{}{path}", self.addresses())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_a_port() {
        assert_eq!(port("%35432"), Ok(Some(5432)));
    }

    #[test]
    fn reads_a_list_of_servers() {
        let list = ServerList::parse("etcd://app:a%2Fb@a, [::1]:2/locks/", 2379).unwrap();
        assert_eq!(list.name("etcd"), "etcd://a:2379,[::1]:2/locks");
        assert_eq!(list.login, Some(("app".to_owned(), "a/b".to_owned())));
        let advised = ServerList::parse("etcd://a:1,b:1,c:1/b:1%2Cetcd:%2F%2Fc:1", 2379).unwrap();
        assert_eq!(advised.path, "b:1,etcd://c:1");
        for (url, problem) in [
            ("etcd://app:s3cret/1@a", "comes before the `@`"),
            ("etcd://app:s3cret@a?x=1", "contains a `?`"),
            ("etcd://a/locks&password=s3cret", "no `?`"),
            ("etcd://app@a", "no password"),
            ("etcd://", "empty host"),
            ("etcd://a,etcd://b", "adding `/b` after"),
            ("etcd://a/x,b/x", "adding `/x%2Cb%2Fx` after"),
            ("etcd://a:1,etcd://b:1,etcd://c:1", "adding `/b:1%2Cetcd:%2F%2Fc:1` after"),
        ] {
            let error = ServerList::parse(url, 2379).unwrap_err();
            assert!(error.contains(problem) && !error.contains("s3cret"), "{error}");
        }
    }
}
