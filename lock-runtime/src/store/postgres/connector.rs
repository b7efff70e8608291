//! [`Connector`]: how to connect to the database of a URL.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{sleep, timeout};
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::{Client, Config};

use super::connection::Connection;
use super::error::{explain, text};
use super::schema::Migrator;
use super::session::{Driver, Session, Tls};
use crate::clock::timed_out;
use crate::store::options::Options;
use crate::store::remote::credentials::Credentials;
use crate::store::remote::error::RemoteError;
use crate::store::remote::patience::Patience;
use crate::store::remote::pool::Connect;
use crate::store::remote::{KEEP_ALIVE, SharedError as _, authority};
use crate::token::connection_name;

/// A client, and the connection that its caller has to drive.
type Opened = (Client, Driver);

/// Connects to a database.
#[derive(Clone)]
pub(super) struct Connector {
    /// The address without user, password and options.
    name: String,
    /// The settings for each host.
    hosts: Vec<Config>,
    tls: Tls,
    credentials: Option<Credentials>,
    timeout: Duration,
    limit: Duration,
    migrator: Arc<Migrator>,
}

/// Omits the settings, which include the password.
impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Connector {
    /// Reads a URL, or describes what is wrong with it, without any part of a login.
    pub(super) fn new(url: &str, options: &Options) -> Result<Self, String> {
        let explain = |problem| {
            format!(
                "the postgres:// URL cannot be used ({problem}); use the form \
                 postgres://user:password@host:5432/database, with special characters of user and \
                 password percent-encoded (`%23` for `#`)"
            )
        };
        let config = parse(url).map_err(explain)?;
        // `hostaddr` has a value for each host.
        let urls =
            if config.get_hostaddrs().is_empty() { each_host(url) } else { vec![url.to_owned()] };
        let hosts = urls.iter().map(|url| parse(url)).collect::<Result<_, _>>();
        let mut hosts: Vec<Config> = hosts.map_err(explain)?;
        for host in &mut hosts {
            // A host may have several addresses, which are tried in order.
            host.connect_timeout(options.timeout / 2);
            if host.get_keepalives_idle() == Config::new().get_keepalives_idle() {
                host.keepalives_idle(KEEP_ALIVE);
            }
            if host.get_application_name().is_none() {
                host.application_name(connection_name());
            }
        }
        #[cfg(feature = "postgres-tls")]
        let tls = super::tls::connector(&options.certificates)?;
        #[cfg(not(feature = "postgres-tls"))]
        let tls = tokio_postgres::NoTls;
        if cfg!(not(feature = "postgres-tls")) && config.get_ssl_mode() == SslMode::Require {
            let what = "`sslmode` needs the feature `postgres-tls` of lock-runtime";
            return Err(what.to_owned());
        }
        let (credentials, timeout) = (options.credentials.clone(), options.timeout);
        let name = name(&config);
        let migrator = Arc::new(Migrator::new(name.clone(), timeout));
        Ok(Self {
            name,
            hosts,
            tls,
            credentials,
            timeout,
            limit: options.connect_limit(),
            migrator,
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Connects without a pool. As there, a slow attempt goes on while new ones are made.
    pub(super) async fn open(&self) -> Result<Opened, RemoteError> {
        let patience = Patience::new(self.limit);
        let attempt = |limit| timeout(limit, Box::pin(self.log_in(&patience)));
        let further = async {
            sleep(self.timeout).await;
            loop {
                if let Ok(opened) = attempt(self.timeout).await {
                    return opened;
                }
            }
        };
        tokio::select! {
            opened = attempt(self.limit) => {
                opened.map_err(|_| RemoteError::not_executed(timed_out("no connection")))?
            }
            opened = further => opened,
        }
    }

    async fn log_in(&self, patience: &Patience) -> Result<Opened, RemoteError> {
        let mut hosts = self.hosts.clone();
        if let Some(credentials) = &self.credentials {
            let login = credentials.provide::<RemoteError>(self.timeout);
            let (user, password) = patience.suspend(login).await?;
            for host in &mut hosts {
                host.user(&user).password(&password);
            }
        }
        self.open_first(&hosts).await.map_err(|error| not_sent(explain(&error)))
    }

    /// Connects to the hosts in order: to the next one when the last one has failed, or takes its time.
    async fn open_first(&self, hosts: &[Config]) -> Result<Opened, tokio_postgres::Error> {
        let patience = self.timeout / u32::try_from(hosts.len() + 1).unwrap_or(u32::MAX);
        let mut left = hosts.iter();
        let mut attempts = FuturesUnordered::new();
        let mut failure: Option<tokio_postgres::Error> = None;
        loop {
            attempts.extend(left.next().map(|host| host.connect(Tls::clone(&self.tls))));
            tokio::select! {
                Some(opened) = attempts.next() => {
                    let error = match opened {
                        Ok(opened) => return Ok(opened),
                        Err(error) => error,
                    };
                    // The reply of a server says more than the silence of others.
                    let error = failure.take().filter(|first| first.code().is_some()).unwrap_or(error);
                    if attempts.is_empty() && left.len() == 0 {
                        return Err(error);
                    }
                    failure = Some(error);
                }
                () = sleep(patience), if left.len() > 0 => {}
            }
        }
    }
}

impl Connect for Connector {
    type Connection = Connection;
    type Error = RemoteError;

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn limit(&self) -> Duration {
        self.limit
    }

    async fn connect(&self, patience: &Patience) -> Result<Connection, RemoteError> {
        let (client, driver) = self.log_in(patience).await?;
        let mut session = Session::new(client, driver, Tls::clone(&self.tls));
        let database =
            patience.suspend(self.migrator.handshake(&session.client)).await.map_err(not_sent)?;
        session.reads_committed = database.reads_committed;
        Ok(Connection::new(session, database.dialect, self.timeout))
    }

    fn is_healthy(connection: &Connection) -> bool {
        connection.is_healthy()
    }
}

/// No request has run on a connection that was not made.
fn not_sent(error: RemoteError) -> RemoteError {
    if error.may_have_run() { error.not_sent() } else { error }
}

/// Returns the address of a database without user, password and options.
fn name(config: &Config) -> String {
    let (hosts, ports) = (config.get_hosts(), config.get_ports());
    let address = |(index, host): (usize, &Host)| {
        let port = ports.get(index).or(ports.first()).copied().unwrap_or(5_432);
        match host {
            Host::Tcp(host) => authority(host, port),
            #[cfg(unix)]
            Host::Unix(path) => format!("{}:{port}", path.display()),
        }
    };
    let addresses: Vec<_> = hosts.iter().enumerate().map(address).collect();
    let database = config.get_dbname().or(config.get_user()).unwrap_or_default();
    format!("postgres://{}/{database}", addresses.join(","))
}

/// Returns the URL for each of its hosts.
fn each_host(url: &str) -> Vec<String> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let begin = rest.rfind('@').map_or(0, |at| at + 1);
    let end = rest[begin..].find(['/', '?']).map_or(rest.len(), |length| begin + length);
    let (login, path) = (&rest[..begin], &rest[end..]);
    rest[begin..end].split(',').map(|host| format!("{scheme}://{login}{host}{path}")).collect()
}

fn parse(url: &str) -> Result<Config, String> {
    let (_, rest) = url.split_once("://").unwrap_or_default();
    if let Some((login, _)) = rest.rsplit_once('@')
        && login.contains(['/', '?', '#'])
    {
        return Err("`/`, `?` or `#` comes before the `@`".to_owned());
    }
    // The login ends at the last `@`. The parser would take the rest of a password for the host, which errors show.
    let url = url.replacen('@', "%40", url.matches('@').count().saturating_sub(1));
    // TLS always verifies the server, as these two modes of libpq do.
    let url = url.replace("sslmode=verify-full", "sslmode=require");
    let config: Config = url
        .replace("sslmode=verify-ca", "sslmode=require")
        .parse()
        .map_err(|error: tokio_postgres::Error| text(&error))?;
    if config.get_hosts().is_empty() {
        return Err("it names no host".to_owned());
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(url: &str) -> Result<Connector, String> {
        Connector::new(url, &Options::new(Duration::from_secs(1)))
    }

    #[test]
    fn names_the_database_without_the_login() {
        for (url, name) in [
            ("postgres://app:s3cret@db/shop", "postgres://db:5432/shop"),
            ("postgresql://app@a:1,[::1]:2/shop?connect_timeout=3", "postgres://a:1,[::1]:2/shop"),
            ("postgres://app@srv:p@s3cret@db/shop", "postgres://db:5432/shop"),
            ("postgres://app@db", "postgres://db:5432/app"),
        ] {
            assert_eq!(open(url).unwrap().name(), name);
        }
    }

    #[test]
    fn keeps_connections_alive_unless_the_url_decides() {
        let idle = |url| open(url).unwrap().hosts[0].get_keepalives_idle();
        assert_eq!(idle("postgres://db"), KEEP_ALIVE);
        assert_eq!(idle("postgres://db?keepalives_idle=7"), Duration::from_secs(7));
    }

    #[test]
    fn splits_a_url_with_several_hosts() {
        let urls = each_host("postgres://app:s3cret@a:1,[::1]:2/shop?connect_timeout=3");
        assert_eq!(urls[0], "postgres://app:s3cret@a:1/shop?connect_timeout=3");
        assert_eq!(urls[1], "postgres://app:s3cret@[::1]:2/shop?connect_timeout=3");
        assert_eq!(each_host("postgres://db"), ["postgres://db"]);
    }

    #[test]
    fn explains_invalid_urls_without_the_login() {
        for (url, problem) in [
            ("postgres://app:s3cret/1@db/shop", "comes before the `@`"),
            ("postgres://app:s3cret?1@db/shop", "comes before the `@`"),
            ("postgres://app:s3cret@db/shop?sslmod=require", "unknown option `sslmod`"),
            ("postgres://app:s3cret@db:port/shop", "port"),
            ("postgres://app:s3cret@/shop", "names no host"),
        ] {
            let error = open(url).unwrap_err();
            assert!(error.contains(problem) && !error.contains("s3cret"), "{error}");
        }
    }
}
