//! URLs of Redis servers: the connection settings in them, and addresses for errors and logs.

mod parts;

use redis::{ConnectionAddr, ConnectionInfo};
use transport::authority;

use self::parts::{connection, login, read};

/// How to find the master of a service.
#[derive(Debug)]
pub(crate) struct SentinelSettings {
    pub(crate) sentinels: Vec<ConnectionInfo>,
    pub(crate) service: String,
    /// How to connect to the master; host and port are those of a sentinel.
    pub(crate) master: ConnectionInfo,
}

/// Parses the URL of one server.
///
/// # Errors
///
/// A description of what is wrong with the URL. It contains no part of a login.
pub(crate) fn server(url: &str) -> Result<ConnectionInfo, String> {
    read(url, |url| match &url.addresses[..] {
        [address] => url.connection(address),
        _ => Err("it names several hosts, as only Sentinel, Cluster and Redlock do".into()),
    })
}

/// Parses a URL with several hosts, which share login, database and options.
///
/// # Errors
///
/// As [`server`].
pub(crate) fn servers(url: &str) -> Result<Vec<ConnectionInfo>, String> {
    read(url, |url| url.addresses.iter().map(|address| url.connection(address)).collect())
}

/// Parses the URL of a service that sentinels watch.
///
/// # Errors
///
/// As [`server`].
pub(crate) fn sentinels(url: &str) -> Result<SentinelSettings, String> {
    read(url, |url| {
        if url.service.is_empty() {
            return Err("it names no service".into());
        }
        let login = login(url.option("sentinel_username"), url.option("sentinel_password"));
        Ok(SentinelSettings {
            sentinels: url
                .addresses
                .iter()
                .map(|address| connection(address, &login))
                .collect::<Result<_, _>>()?,
            service: url.service.clone(),
            master: url.connection(&url.addresses[0])?,
        })
    })
}

/// Returns the URL of a server for errors and logs: without user, password and options.
pub(crate) fn name(info: &ConnectionInfo) -> String {
    let database = info.redis_settings().db();
    match info.addr() {
        addr @ ConnectionAddr::TcpTls { .. } => format!("rediss://{}/{database}", host(addr)),
        ConnectionAddr::Unix(path) if database == 0 => format!("redis+unix://{}", path.display()),
        ConnectionAddr::Unix(path) => format!("redis+unix://{}?db={database}", path.display()),
        addr => format!("redis://{}/{database}", host(addr)),
    }
}

/// Host and port, as in a URL.
fn host(addr: &ConnectionAddr) -> String {
    match addr {
        ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
            authority(host, *port)
        }
        other => other.to_string(),
    }
}

/// Returns the URL of several servers for errors and logs. With TLS, the scheme gets its `s`.
pub(crate) fn names(scheme: &str, infos: &[ConnectionInfo]) -> String {
    let is_encrypted = |info: &ConnectionInfo| matches!(info.addr(), ConnectionAddr::TcpTls { .. });
    let scheme = match scheme.split_once('-') {
        _ if !infos.iter().any(is_encrypted) => scheme.to_owned(),
        Some((redis, kind)) => format!("{redis}s-{kind}"),
        None => format!("{scheme}s"),
    };
    let hosts: Vec<_> = infos.iter().map(|info| host(info.addr())).collect();
    format!("{scheme}://{}", hosts.join(","))
}

/// Returns the same settings with the address of another server.
pub(crate) fn at(info: &ConnectionInfo, host: &str, port: u16) -> ConnectionInfo {
    let host = host.to_owned();
    let info = info.clone();
    let addr = match info.addr().clone() {
        ConnectionAddr::TcpTls { insecure, tls_params, .. } => {
            ConnectionAddr::TcpTls { host, port, insecure, tls_params }
        }
        _ => ConnectionAddr::Tcp(host, port),
    };
    info.set_addr(addr)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(infos: &[ConnectionInfo]) -> Vec<String> {
        infos.iter().map(name).collect()
    }

    #[test]
    fn hosts_share_login_and_options() {
        let url = "redis-cluster://me:p%40ss@a:1,b,[::1]:3?protocol=resp2";
        let nodes = servers(url).unwrap();
        assert_eq!(shown(&nodes), ["redis://a:1/0", "redis://b:6379/0", "redis://[::1]:3/0"]);
        for node in &nodes {
            let settings = node.redis_settings();
            assert_eq!((settings.username(), settings.password()), (Some("me"), Some("p@ss")));
            assert!(!settings.protocol().supports_resp3());
        }
        let nodes = servers("redlock://a,b,c/3").unwrap();
        assert_eq!(shown(&nodes), ["redis://a:6379/3", "redis://b:6379/3", "redis://c:6379/3"]);
    }

    #[test]
    fn sentinels_have_their_own_login_and_port() {
        let url = "redis-sentinel://me:secret@a,b:1/svc/2?sentinel_username=s&sentinel_password=t";
        let settings = sentinels(url).unwrap();
        assert_eq!(shown(&settings.sentinels), ["redis://a:26379/0", "redis://b:1/0"]);
        let login = settings.sentinels[0].redis_settings();
        assert_eq!((login.username(), login.password()), (Some("s"), Some("t")));
        assert_eq!(settings.service, "svc");
        assert_eq!(settings.master.redis_settings().db(), 2);
        assert_eq!(settings.master.redis_settings().password(), Some("secret"));
        let settings = sentinels("redis-sentinel://x:pw@[::1]/s").unwrap();
        assert_eq!(shown(&settings.sentinels), ["redis://[::1]:26379/0"]);
        assert_eq!(settings.sentinels[0].redis_settings().password(), None);
    }

    #[test]
    fn explains_invalid_urls_without_the_password() {
        let service = |url| sentinels(url).unwrap_err();
        let hosts = |url| servers(url).unwrap_err();
        for (error, problem) in [
            (service("redis-sentinel://a,b,c"), "names no service"),
            (service("redis-sentinel://:hunter2@a,b/"), "names no service"),
            (hosts("redis-cluster://:hunter2@a,,b"), "has an empty host"),
            (hosts("redis-cluster://"), "has an empty host"),
            (hosts("redis-cluster://me:hunter2@a,me:hunter2@b"), "before the first host only"),
            (hosts("redis-cluster://:hunter2@a/1"), "only database 0"),
            (hosts("redlock://:hunter2@a:1,b:hunter2,c"), "invalid port"),
            (server("redis://:hunter2@a:hunter2").unwrap_err(), "invalid port"),
            (server("redis://:hunter2@a,b").unwrap_err(), "names several hosts"),
            (server("redis://a,redis://b").unwrap_err(), "need redis-sentinel://a,b,c/service"),
            (hosts("redlock://:hunter2@a,redlock://:hunter2@b"), "write the scheme only once"),
            (server("redis://:hunter2@a/1?db=2").unwrap_err(), "names the database twice"),
        ] {
            assert!(error.contains(problem), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn asks_to_encode_special_characters_of_a_login() {
        for scheme in ["redis", "redis-sentinel", "redis-cluster", "redlock"] {
            // The first part of each password could be a port.
            for password in ["57#pw", "57/pw", "57?pw", "57?pw=1", "57#pw/", "57?db=1&pw", "x%FF"] {
                let url = format!("{scheme}://app:{password}@h/m");
                let error = match scheme {
                    "redis" => server(&url).err(),
                    "redis-sentinel" => sentinels(&url).err(),
                    _ => servers(&url).err(),
                };
                let error = error.expect(&url);
                assert!(error.contains("percent-encoded"), "{error}");
                let secrets = ["app", "57", "pw", "%FF"];
                assert!(!secrets.iter().any(|secret| error.contains(secret)), "{error}");
            }
        }
    }

    #[test]
    fn decodes_the_login() {
        for (login, user, password) in [
            ("", None, None),
            (":@", None, None),
            (":a:b@c@", None, Some("a:b@c")),
            ("a%3Ab:100%pure%2F%3F%23%40+@", Some("a:b"), Some("100%pure/?#@+")),
            ("app@", Some("app"), Some("")), // not the user `default`
        ] {
            for scheme in ["redis", "rediss", "valkey", "redlock"] {
                let url = format!("{scheme}://{login}h");
                let info = server(&url).expect(&url);
                let settings = info.redis_settings();
                assert_eq!((settings.username(), settings.password()), (user, password), "{url}");
            }
        }
        let url = "redis-sentinel://h/s?sentinel_username=a%26b&sentinel_password=c+d=@%2F";
        let settings = sentinels(url).unwrap();
        let settings = settings.sentinels[0].redis_settings();
        assert_eq!((settings.username(), settings.password()), (Some("a&b"), Some("c+d=@/")));
    }

    #[test]
    fn reads_the_database_of_the_path_or_the_option() {
        for url in ["redis://h/3", "redis://h/?db=3", "redis://h?protocol=3&db=3", "unix:///s?db=3"]
        {
            assert_eq!(server(url).unwrap().redis_settings().db(), 3, "{url}");
        }
        let master = |url| sentinels(url).unwrap().master;
        assert_eq!(master("redis-sentinel://h/s?db=3").redis_settings().db(), 3);
        assert_eq!(master("redis-sentinel://h/s/3").redis_settings().db(), 3);
    }

    #[test]
    fn lists_the_options_when_one_is_unknown() {
        let error = server("redis://:hunter2@h?tiemout=5").unwrap_err();
        for part in ["`tiemout`", "`db`, `protocol`", "`LockManager::builder()`", "timeout"] {
            assert!(error.contains(part), "{error}");
        }
        let error = sentinels("redis-sentinel://h/s?password=hunter2").unwrap_err();
        assert!(error.contains("`sentinel_password`") && !error.contains("hunter2"), "{error}");
        assert!(server("redis://h?db=1&db=2").unwrap_err().contains("`db` is given twice"));
    }

    #[test]
    fn names_several_servers_without_the_login() {
        let named = |scheme, url| names(scheme, &servers(url).unwrap());
        assert_eq!(named("redlock", "redlock://:pw@a:1,b"), "redlock://a:1,b:6379");
        assert_eq!(named("redis-cluster", "redis-cluster://[::1]:1"), "redis-cluster://[::1]:1");
    }
}
