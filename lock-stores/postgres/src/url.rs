//! [`Url`]: a URL as libpq reads it, completed by the environment.
//!
//! Providers hand out URLs that are made for `psql`. The driver's own parser refuses many of their options, and reads
//! neither the environment nor the password file. So the URL is taken apart here, into one `Config` for each host.

mod hosts;
mod options;
mod passfile;

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::{self, TargetSessionAttrs};
use transport::address::{UrlParts, contains_password, decode, explain};
use transport::authority;

use self::hosts::Host;
pub(super) use self::options::{SslMode, UrlOptions};

/// Where and how to connect.
pub(super) struct Url {
    /// The address without user, password and options.
    pub(super) name: String,
    /// The settings for each host, in the order in which they are tried.
    pub(super) hosts: Vec<Config>,
    /// The `host:port` of each server. With `prefer-standby`, `hosts` goes through this list twice.
    pub(super) addresses: Vec<String>,
    pub(super) ssl_mode: SslMode,
    pub(super) options: UrlOptions,
    /// For each of `hosts`, the fields that a line of the password file has to match. Empty if the URL or the
    /// environment has a password.
    passfile_keys: Vec<[String; 4]>,
    /// Whether the URL itself has a password.
    has_password: bool,
}

/// Where the password of a login comes from, and so where a wrong one has to be corrected.
pub(super) enum PasswordSource {
    Url,
    Variable,
    /// The password file, with its path if it exists. A `passfile` that names no file is never shown, because it may be
    /// a misplaced password.
    File(Option<PathBuf>),
    Credentials,
}

/// Returns the `connect_timeout` of a PostgreSQL URL, if it has one.
#[must_use]
pub fn connect_timeout(url: &str) -> Option<Duration> {
    let options = UrlOptions::read(&UrlParts::split(url).ok()?).ok()?;
    options.config().ok()?.get_connect_timeout().copied()
}

impl Url {
    /// Reads a URL, or describes what is wrong with it, without any part of a login.
    pub(super) fn parse(url: &str) -> Result<Self, String> {
        const FORM: &str = "user:password@host:5432/database";
        if !matches!(url.split_once("://"), Some(("postgres" | "postgresql", _))) {
            return Err(format!("a URL of PostgreSQL has the form postgres://{FORM}"));
        }
        Self::read(url).map_err(|problem| explain(url, &problem, FORM))
    }

    fn read(url: &str) -> Result<Self, String> {
        let parts = UrlParts::split(url)?;
        let options = UrlOptions::read(&parts)?;
        let common = common(&parts, &options)?;
        let hosts = hosts::read(&parts, &options)?;
        let mut configs = Vec::new();
        let mut passfile_keys = Vec::new();
        for role in roles(&options)? {
            for host in &hosts {
                let mut config = for_host(&common, host);
                config.target_session_attrs(*role);
                configs.push(config);
                if common.get_password().is_none() {
                    passfile_keys.push(passfile_key(&common, host));
                }
            }
        }
        let addresses: Vec<_> = hosts.iter().map(|host| authority(&host.name, host.port)).collect();
        // The name of the store appears in logs and errors, so it must not contain a password. A login that was
        // percent-encoded as a whole has its password in the name of the user.
        let user = common.get_user().filter(|user| !user.contains(':'));
        let database = common.get_dbname().or(user).unwrap_or_default();
        let name = format!("postgres://{}/{database}", addresses.join(","));
        if contains_password(&name) || common.get_user().is_some_and(contains_password) {
            return Err("the host, user or database contains `password=`".to_owned());
        }
        // A host whose `@` was percent-encoded has the login in its name. Only the path of a socket may contain an `@`.
        let has_login = |host: &Host| host.name.contains('@') && !host.name.starts_with('/');
        if hosts.iter().any(has_login) || database.contains("://") && database.contains('@') {
            return Err("the host or the database contains a login".to_owned());
        }
        let has_password =
            options.get("password").or(parts.password).is_some_and(|text| !text.is_empty());
        let ssl_mode = options.ssl_mode()?;
        let ssl_mode = if configs.iter().any(is_tcp) { ssl_mode } else { SslMode::Disable };
        Ok(Self { name, hosts: configs, addresses, ssl_mode, options, passfile_keys, has_password })
    }

    pub(super) fn password_source(&self) -> PasswordSource {
        if self.has_password {
            PasswordSource::Url
        } else if self.passfile_keys.is_empty() {
            PasswordSource::Variable
        } else {
            PasswordSource::File(passfile::locate(self.options.get("passfile")))
        }
    }

    /// Reads the password file, and sets the password of each host. `hosts` has to be a copy of [`Self::hosts`].
    pub(super) fn read_passwords(&self, hosts: &mut [Config]) {
        if self.passfile_keys.is_empty() {
            return;
        }
        let text = passfile::read(self.options.get("passfile")).unwrap_or_default();
        for (host, key) in hosts.iter_mut().zip(&self.passfile_keys) {
            if let Some(password) = passfile::find(&text, key.each_ref().map(String::as_str)) {
                host.password(password);
            }
        }
    }
}

/// Whether a host is reached over TCP. A Unix socket has no TLS, whatever `sslmode` says.
pub(super) fn is_tcp(host: &Config) -> bool {
    matches!(host.get_hosts(), [config::Host::Tcp(_)]) || !host.get_hostaddrs().is_empty()
}

/// Returns the settings that all hosts share. An option overrides the other parts of the URL.
fn common(parts: &UrlParts<'_>, options: &UrlOptions) -> Result<Config, String> {
    let mut config = options.config()?;
    let database = parts.path.strip_prefix('/').unwrap_or_default();
    if config.get_dbname().is_none() && !database.is_empty() {
        config.dbname(decode(database)?);
    }
    if config.get_user().is_none() && !parts.user.is_empty() {
        config.user(decode(parts.user)?);
    }
    let passwords = [
        options.get("password").unwrap_or_default().into(),
        percent_decode_str(parts.password.unwrap_or_default()).collect(),
        env::var_os("PGPASSWORD").unwrap_or_default().into_encoded_bytes(),
    ];
    if let Some(password) = passwords.iter().find(|password| !password.is_empty()) {
        config.password(password);
    }
    Ok(config)
}

/// Returns the settings of one host.
fn for_host(common: &Config, host: &Host) -> Config {
    let mut config = common.clone();
    config.host(&host.name).port(host.port);
    if let Some(address) = host.address {
        config.hostaddr(address);
    }
    config
}

/// Returns the host, port, database and user that a line of the password file has to match.
fn passfile_key(common: &Config, host: &Host) -> [String; 4] {
    let own_name = || whoami::username().unwrap_or_default(); // the driver's default
    let user = common.get_user().map_or_else(own_name, str::to_owned);
    let database = common.get_dbname().unwrap_or(&user).to_owned();
    [host.name.clone(), host.port.to_string(), database, user]
}

/// Returns what a server has to be, for each pass over the hosts. A read-only primary counts as a standby: it
/// cannot keep locks either.
fn roles(options: &UrlOptions) -> Result<&'static [TargetSessionAttrs], String> {
    use TargetSessionAttrs::{Any, ReadOnly, ReadWrite};
    let roles: [(_, &[_]); 6] = [
        ("any", &[Any]),
        ("read-write", &[ReadWrite]),
        ("primary", &[ReadWrite]),
        ("read-only", &[ReadOnly]),
        ("standby", &[ReadOnly]),
        ("prefer-standby", &[ReadOnly, Any]),
    ];
    Ok(options.choice("target_session_attrs", &roles)?.unwrap_or(&[Any]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_password(host: &str, line: &str) -> bool {
        let host = Host { name: host.to_owned(), address: None, port: 1 };
        let key = passfile_key(&Config::new(), &host);
        passfile::find(line, key.each_ref().map(String::as_str)).is_some()
    }

    #[test]
    fn finds_the_password_of_the_system_user() {
        let user = whoami::username().unwrap().replace('\\', r"\\");
        assert!(has_password("db", &format!("db:1:{user}:{user}:s3cret")));
    }

    #[test]
    fn matches_localhost_with_the_default_socket() {
        assert!(has_password("/var/run/postgresql", "localhost:*:*:*:s3cret"));
        assert!(has_password("/var/run/postgresql", "/var/run/postgresql:*:*:*:s3cret"));
        assert!(!has_password("/srv/other", "localhost:*:*:*:s3cret"));
    }

    #[test]
    fn reads_tcp_user_timeout_as_milliseconds() {
        for (value, expected) in
            [(1_500, Some(Duration::from_millis(1_500))), (0, None), (-1, None)]
        {
            let url = Url::parse(&format!("postgres://db?tcp_user_timeout={value}")).unwrap();
            assert_eq!(url.hosts[0].get_tcp_user_timeout().copied(), expected);
        }
    }
}
