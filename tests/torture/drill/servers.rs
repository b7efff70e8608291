//! The stores of a slow drill or a comparison, and what those drills do to their servers.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use harness::{Deployment, Etcd, Layout, Mode, Proxy, run_on_all};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

use crate::database::execute;
use crate::topology::Topology;

const ETCD_LOGINS: &str = r#"grpc_server_started_total{grpc_method="Authenticate""#;

/// The store and topology of a slow drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Store {
    /// One Redis is slow
    #[value(name = "redis-slow")]
    Redis,
    /// A master, its replicas and its sentinels are slow
    #[value(name = "sentinel-slow")]
    Sentinel,
    /// The nodes of a cluster are slow
    #[value(name = "cluster-slow")]
    Cluster,
    /// Three Redlock servers are slow
    #[value(name = "redlock-slow")]
    Redlock,
    /// A primary and its standby are slow
    #[value(name = "postgres-slow")]
    Postgres,
    /// One PostgreSQL behind PgBouncer is slow
    #[value(name = "pgbouncer-slow")]
    PgBouncer,
    /// Three members of etcd are slow
    #[value(name = "etcd-slow")]
    Etcd,
    /// Three servers of ZooKeeper are slow
    #[value(name = "zookeeper-slow")]
    ZooKeeper,
}

impl Store {
    /// Returns the name in a comparison, which is that of the slow drill without its suffix.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Sentinel => "sentinel",
            Self::Cluster => "cluster",
            Self::Redlock => "redlock",
            Self::Postgres => "postgres",
            Self::PgBouncer => "pgbouncer",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "zookeeper",
        }
    }

    pub(crate) fn topology(self) -> Topology {
        self.layout().into()
    }

    fn layout(self) -> Layout {
        match self {
            Self::Redis => Layout::Redis,
            Self::Sentinel => Layout::Sentinel,
            Self::Cluster => Layout::Cluster,
            Self::Redlock => Layout::Redlock,
            Self::Postgres => Layout::Postgres,
            Self::PgBouncer => Layout::PgBouncer,
            Self::Etcd => Layout::Etcd,
            Self::ZooKeeper => Layout::ZooKeeper,
        }
    }

    /// Starts servers with the settings of production, each behind a proxy.
    pub(super) async fn start(self) -> Deployment {
        let builder = Deployment::production(self.layout()).proxied();
        let builder = if self == Self::Postgres { builder.size(2) } else { builder };
        builder.start().await
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is hidden").get_name())
    }
}

/// Which servers of a store a fault hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    One,
}

impl Scope {
    /// Returns the numbers of the servers. `One` selects the leader, the primary or the first master.
    pub(super) async fn select(self, servers: &Deployment) -> Vec<usize> {
        match self {
            Self::All => servers.all().collect(),
            Self::One => vec![servers.leader().await],
        }
    }
}

/// What the servers have received since their start.
#[derive(Debug)]
pub(super) struct Counters {
    /// One for each server.
    connections: Vec<u64>,
    /// Only in etcd is a login independent of a connection.
    logins: Option<u64>,
}

impl Counters {
    pub(super) async fn read(servers: &Deployment) -> Self {
        let logins = match servers.layout() {
            Layout::Etcd => Some(servers.etcd().metric(ETCD_LOGINS).await),
            _ => None,
        };
        Self { connections: servers.proxies().iter().map(Proxy::connections).collect(), logins }
    }

    /// Returns the new connections of the server that has got the most, and the new logins of all servers.
    pub(super) fn since(&self, before: &Self) -> (u64, Option<u64>) {
        let connections = self.connections.iter().zip(&before.connections);
        let connections = connections.map(|(now, before)| now - before).max().unwrap_or(0);
        (connections, self.logins.zip(before.logins).map(|(now, before)| now - before))
    }
}

pub(super) fn delay_replies(servers: &Deployment, targets: &[usize], delay: Duration) {
    let mode = if delay.is_zero() { Mode::Pass } else { Mode::Delay(delay) };
    for &target in targets {
        servers.proxies()[target].to_client(mode);
    }
}

pub(super) fn delay_flushes(servers: &Deployment, targets: &[usize], delay: Duration) {
    for disk in targets.iter().filter_map(|&target| servers.disks().get(target)) {
        disk.delay_flushes(delay);
    }
}

/// Ends a server, and restarts it with its data. Clients reach it after `downtime`, if it has started by then.
pub(super) async fn restart(servers: &mut Deployment, server: usize, downtime: Duration) {
    // The port of a dead server refuses connections, but its proxy would accept them.
    servers.proxies()[server].refuse();
    let end = Instant::now() + downtime;
    match servers.layout() {
        // After a kill, PostgreSQL flushes each of its files, which adds seconds. The outage would then be about as
        // long as a call tolerates, and chance would decide which calls fail.
        Layout::Postgres | Layout::PgBouncer => servers.shut_down(server).await,
        _ => servers.kill(server),
    }
    servers.restart(server).await;
    sleep_until(end).await;
    servers.proxies()[server].accept();
}

/// While `is_full`, Redis and etcd refuse new data, and PostgreSQL and ZooKeeper refuse new connections.
pub(super) async fn set_full(servers: &Deployment, is_full: bool) {
    match servers.layout() {
        Layout::Redis | Layout::Sentinel | Layout::Cluster | Layout::Redlock => {
            // One byte, or 0 for no limit.
            run_on_all(servers.redis(), &format!("CONFIG SET maxmemory {}", u8::from(is_full)))
                .await;
        }
        Layout::Postgres | Layout::PgBouncer => {
            // The limit does not apply to a superuser.
            let role = if is_full { "NOSUPERUSER CONNECTION LIMIT 0" } else { "SUPERUSER" };
            execute(&servers.postgres()[0].url(), &format!("ALTER USER app {role}")).await;
        }
        Layout::Etcd => set_space_alarm(servers.etcd(), is_full).await,
        // `maxClientCnxns` cannot be changed while a server runs.
        Layout::ZooKeeper if is_full => servers.proxies().iter().for_each(Proxy::refuse),
        Layout::ZooKeeper => servers.proxies().iter().for_each(Proxy::accept),
    }
}

/// Raises or clears the alarm of an etcd that has used up its quota. `etcdctl` can only clear it.
async fn set_space_alarm(etcd: &Etcd, is_raised: bool) {
    let action = if is_raised { "ACTIVATE" } else { "DEACTIVATE" };
    let body = format!(r#"{{"action":"{action}","alarm":"NOSPACE","memberID":1}}"#);
    let head = format!("POST /v3/maintenance/alarm HTTP/1.0\r\nContent-Length: {}", body.len());
    let mut stream = TcpStream::connect(etcd.addr(0)).await.expect("etcd accepts connections");
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.expect("etcd reads");
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.expect("etcd replies");
    assert!(reply.contains("200 OK"), "cannot change the alarm: {reply}");
}
