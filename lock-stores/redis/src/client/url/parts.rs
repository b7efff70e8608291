//! [`Url`]: the decoded parts of a Redis URL.
//!
//! The `redis` crate's parser knows neither several hosts nor our schemes. It is not used even for single servers, so
//! that a password is read in the same way in every URL.

use std::collections::BTreeMap;

use redis::{
    ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _, ProtocolVersion, RedisConnectionInfo,
};
use transport::address::{UrlParts, decode, explain, is_list_of_urls};

const PORT: u16 = 6_379;
const SENTINEL_PORT: u16 = 26_379;
const SEVERAL_SERVERS: &str = "; several servers need redis-sentinel://a,b,c/service, redis-cluster://a,b,c or redlock://a,b,c";

/// Parses a URL and reads what is needed. An error describes the URL as it should be.
pub(super) fn read<T>(url: &str, read: impl Fn(&Url) -> Result<T, String>) -> Result<T, String> {
    let (scheme, _) = url.split_once("://").unwrap_or_default();
    let kind = UrlKind::of(scheme);
    let read = Url::parse(scheme, kind, url).and_then(|url| read(&url));
    let several =
        if kind == UrlKind::Server && is_list_of_urls(url) { SEVERAL_SERVERS } else { "" };
    read.map_err(|problem| explain(url, &problem, kind.example()) + several)
}

/// What a URL leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UrlKind {
    Server,
    Socket,
    Sentinels,
    Cluster,
    Redlock,
}

impl UrlKind {
    fn of(scheme: &str) -> Self {
        match scheme {
            "redis+unix" | "unix" | "valkey+unix" => Self::Socket,
            "redis-sentinel" | "rediss-sentinel" => Self::Sentinels,
            "redis-cluster" | "rediss-cluster" => Self::Cluster,
            "redlock" | "redlocks" => Self::Redlock,
            _ => Self::Server,
        }
    }

    fn example(self) -> &'static str {
        match self {
            Self::Server => "user:password@host:6379/0",
            Self::Socket => "/run/redis.sock?db=0",
            Self::Sentinels => "user:password@host:26379,host:26379/service",
            Self::Cluster => "user:password@host:6379,host:6379",
            Self::Redlock => "user:password@host:6379,host:6379,host:6379",
        }
    }

    /// The options that may follow the `?`.
    fn options(self) -> &'static [&'static str] {
        match self {
            Self::Socket => &["db", "protocol", "user", "pass"],
            Self::Sentinels => &["db", "protocol", "sentinel_username", "sentinel_password"],
            Self::Server | Self::Cluster | Self::Redlock => &["db", "protocol"],
        }
    }
}

/// The parts of a URL, decoded.
pub(super) struct Url {
    /// At least one.
    pub(super) addresses: Vec<ConnectionAddr>,
    /// Login, database and protocol of the servers; sentinels have their own login.
    settings: RedisConnectionInfo,
    /// The service that sentinels watch; else empty.
    pub(super) service: String,
    options: Options,
}

impl Url {
    /// Parses a URL, or describes what is wrong.
    fn parse(scheme: &str, kind: UrlKind, text: &str) -> Result<Self, String> {
        let (text, fragment) = text.split_once('#').unwrap_or((text, ""));
        if fragment.contains('@') {
            return Err("`#` comes before the `@`".into());
        }
        let parts = UrlParts::split(text)?;
        let user = parts.user;
        let password = parts.password.unwrap_or_default();
        let path = parts.path;
        let is_socket = kind == UrlKind::Socket;
        let is_encrypted = matches!(scheme, "redlocks" | "valkeys") || scheme.starts_with("rediss");
        let insecure = is_encrypted && fragment == "insecure";
        if !insecure && !fragment.is_empty() {
            return Err("it contains a `#`".into());
        }
        let whole_login = [user, password].concat();
        let addresses = match kind {
            UrlKind::Socket
                if whole_login.is_empty() && parts.hosts.is_empty() && path.len() > 1 =>
            {
                vec![ConnectionAddr::Unix(decode(path)?.into())]
            }
            UrlKind::Socket => return Err("it names no socket".into()),
            // In `user:pw@a,user:pw@b`, the first host would be taken for a part of the password.
            _ if whole_login.split_once('@').is_some_and(|(_, more)| more.contains(',')) => {
                return Err("the login belongs before the first host only".into());
            }
            _ => {
                let port = if kind == UrlKind::Sentinels { SENTINEL_PORT } else { PORT };
                let address = |(host, port)| {
                    if is_encrypted {
                        ConnectionAddr::TcpTls { host, port, insecure, tls_params: None }
                    } else {
                        ConnectionAddr::Tcp(host, port)
                    }
                };
                parts.servers(port)?.into_iter().map(address).collect()
            }
        };
        let options = Options::parse(kind, &parts)?;
        let (service, database) = match (kind, path.trim_matches('/')) {
            (UrlKind::Socket, _) => ("", ""),
            (UrlKind::Sentinels, path) => path.split_once('/').unwrap_or((path, "")),
            (_, path) => ("", path),
        };
        let login = if is_socket {
            login(options.get("user"), options.get("pass"))
        } else {
            login(&decode(user)?, &decode(password)?)
        };
        let settings = login.set_db(options.database(database)?).set_protocol(options.protocol()?);
        if kind == UrlKind::Cluster && settings.db() != 0 {
            return Err("Redis Cluster supports only database 0".into());
        }
        Ok(Self { addresses, settings, service: decode(service)?, options })
    }

    /// The value of an option; empty if it is not set.
    pub(super) fn option(&self, name: &str) -> &str {
        self.options.get(name)
    }

    /// How to connect to the server at this address.
    pub(super) fn connection(&self, address: &ConnectionAddr) -> Result<ConnectionInfo, String> {
        connection(address, &self.settings)
    }
}

pub(super) fn connection(
    address: &ConnectionAddr,
    settings: &RedisConnectionInfo,
) -> Result<ConnectionInfo, String> {
    let info = address.clone().into_connection_info().map_err(|_| "invalid address")?;
    Ok(info.set_redis_settings(settings.clone()))
}

/// The settings with a user and a password. A user without a password logs in with an empty one:
/// without any, the client would be the user `default`.
pub(super) fn login(user: &str, password: &str) -> RedisConnectionInfo {
    let settings = RedisConnectionInfo::default();
    match (user, password) {
        ("", "") => settings,
        ("", password) => settings.set_password(password),
        (user, password) => settings.set_username(user).set_password(password),
    }
}

/// The options after the `?`.
struct Options(BTreeMap<&'static str, String>);

impl Options {
    fn parse(kind: UrlKind, parts: &UrlParts<'_>) -> Result<Self, String> {
        let help = format!(
            "a URL can set `{}`, `key_prefix`, `replicas`, `allow_eviction` and `allow_no_persistence`; \
             `LockManager::builder()` sets the rest, such as the timeout",
            kind.options().join("`, `")
        );
        let mut options = BTreeMap::new();
        for (name, value) in parts.options(kind.options(), &help)? {
            if options.insert(name, value).is_some() {
                return Err(format!("option `{name}` is given twice"));
            }
        }
        Ok(Self(options))
    }

    /// The value of an option; empty if it is not set.
    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// The number of the database, which may also stand in the path.
    fn database(&self, path: &str) -> Result<i64, String> {
        let number = match (path, self.get("db")) {
            ("", "") => return Ok(0),
            ("", number) | (number, "") => number,
            _ => return Err("it names the database twice".into()),
        };
        Ok(number.parse::<u32>().map_err(|_| "invalid database number")?.into())
    }

    /// Returns the protocol. RESP3 is the default, because only it brings push messages, and reports a disconnect at
    /// once.
    fn protocol(&self) -> Result<ProtocolVersion, String> {
        match self.get("protocol") {
            "" | "3" | "resp3" => Ok(ProtocolVersion::RESP3),
            "2" | "resp2" => Ok(ProtocolVersion::RESP2),
            _ => Err("`protocol` is neither `resp2` nor `resp3`".into()),
        }
    }
}
