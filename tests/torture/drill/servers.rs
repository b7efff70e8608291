//! The servers of a slow drill or a comparison, with passwords and with the settings of production that
//! `tests/README.md` lists.

use std::cell::RefCell;
use std::time::Duration;
use std::{fmt, fs};

use clap::ValueEnum;
use futures_util::future::join_all;
use harness::{
    Cluster, Disk, Etcd, Mode, PgBouncer, Postgres, Proxy, Sentinels, Server, ServerBuilder,
    ZooKeeper, eventually, run,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

use crate::drill::procedures::{ZOO_SAMPLE, execute};
use crate::ensemble::MEMBERS;
use crate::topology::Topology;

/// The limit for servers to learn of a new address.
const LIMIT: Duration = Duration::from_secs(60);
/// The managers log in as this user. The harness and the other servers use the default one.
const REDIS_USER: &str = "user app on >pw ~* &* +@all";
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
        match self {
            Self::Redis => Topology::Server,
            Self::Sentinel => Topology::Sentinel,
            Self::Cluster => Topology::Cluster,
            Self::Redlock => Topology::Redlock,
            Self::Postgres | Self::PgBouncer => Topology::Postgres,
            Self::Etcd => Topology::Etcd,
            Self::ZooKeeper => Topology::ZooKeeper,
        }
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

/// The running servers. A server, its proxy and its disk have the same number.
#[derive(Debug)]
pub(super) struct Servers {
    /// The URL for the managers, which leads through the proxies.
    pub(super) url: String,
    proxies: Vec<Proxy>,
    /// Sentinels and standbys come last, and have none.
    disks: Vec<Disk>,
    processes: Processes,
}

#[derive(Debug)]
enum Processes {
    /// Independent servers.
    Redis(Vec<Server>),
    Sentinels(Sentinels),
    Cluster(Cluster),
    Postgres {
        servers: Vec<Postgres>,
        _pooler: Option<PgBouncer>,
    },
    Etcd(Etcd),
    ZooKeeper(ZooKeeper),
}

/// What the servers have received since their start.
#[derive(Debug)]
pub(super) struct Counters {
    /// One for each server.
    connections: Vec<u64>,
    /// Only in etcd is a login independent of a connection.
    logins: Option<u64>,
}

impl Servers {
    pub(super) async fn start(store: Store) -> Self {
        match store {
            Store::Redis => start_independent("redis", 1).await,
            Store::Sentinel => start_sentinels().await,
            Store::Cluster => start_cluster().await,
            Store::Redlock => start_independent("redlock", MEMBERS).await,
            Store::Postgres => start_with_standby().await,
            Store::PgBouncer => start_pgbouncer().await,
            Store::Etcd => start_etcd().await,
            Store::ZooKeeper => start_zookeeper().await,
        }
    }

    pub(super) fn are_several(&self) -> bool {
        self.proxies.len() > 1
    }

    /// Returns the numbers of the servers that a step slows down. A single server is one that the writes wait for.
    pub(super) async fn select(&self, scope: Scope) -> Vec<usize> {
        match (scope, &self.processes) {
            (Scope::All, _) => (0..self.proxies.len()).collect(),
            (Scope::One, Processes::Etcd(etcd)) => vec![etcd.leader().await],
            (Scope::One, Processes::ZooKeeper(zookeeper)) => vec![zookeeper.leader().await],
            (Scope::One, _) => vec![0],
        }
    }

    pub(super) fn delay_replies(&self, servers: &[usize], delay: Duration) {
        let mode = if delay.is_zero() { Mode::Pass } else { Mode::Delay(delay) };
        for &server in servers {
            self.proxies[server].to_client(mode);
        }
    }

    /// Loses all further packets of the open connections. New connections work.
    pub(super) fn forget_connections(&self) {
        self.proxies.iter().for_each(Proxy::forget_connections);
    }

    pub(super) fn delay_flushes(&self, servers: &[usize], delay: Duration) {
        for disk in servers.iter().filter_map(|&server| self.disks.get(server)) {
            disk.delay_flushes(delay);
        }
    }

    pub(super) fn pause(&self, servers: &[usize]) {
        for &server in servers {
            match &self.processes {
                Processes::Redis(all) => all[server].pause(),
                Processes::Sentinels(all) => members(all)[server].pause(),
                Processes::Cluster(cluster) => cluster.nodes()[server].pause(),
                Processes::Postgres { servers, .. } => servers[server].pause(),
                Processes::Etcd(etcd) => etcd.pause(server),
                Processes::ZooKeeper(zookeeper) => zookeeper.pause(server),
            }
        }
    }

    pub(super) fn resume(&self, servers: &[usize]) {
        for &server in servers {
            match &self.processes {
                Processes::Redis(all) => all[server].resume(),
                Processes::Sentinels(all) => members(all)[server].resume(),
                Processes::Cluster(cluster) => cluster.nodes()[server].resume(),
                Processes::Postgres { servers, .. } => servers[server].resume(),
                Processes::Etcd(etcd) => etcd.resume(server),
                Processes::ZooKeeper(zookeeper) => zookeeper.resume(server),
            }
        }
    }

    /// Ends a server, and restarts it with its data. Clients reach it after `downtime`, if it has started by then.
    pub(super) async fn restart(&mut self, server: usize, downtime: Duration) {
        // The port of a dead server refuses connections, but its proxy would accept them.
        self.proxies[server].refuse();
        let end = Instant::now() + downtime;
        match &self.processes {
            Processes::Redis(all) => all[server].kill(),
            Processes::Sentinels(all) => all.servers()[server].kill(),
            Processes::Cluster(cluster) => cluster.nodes()[server].kill(),
            // After a kill, PostgreSQL flushes each of its files, which adds seconds. The outage would then be about as
            // long as a call tolerates, and chance would decide which calls fail.
            Processes::Postgres { servers, .. } => servers[server].shut_down().await,
            Processes::Etcd(etcd) => etcd.kill(server),
            Processes::ZooKeeper(zookeeper) => zookeeper.kill(server),
        }
        match &mut self.processes {
            Processes::Redis(all) => all[server].restart().await,
            Processes::Sentinels(all) => all.restart(server).await,
            Processes::Cluster(cluster) => cluster.restart(server).await,
            Processes::Postgres { servers, .. } => servers[server].restart().await,
            Processes::Etcd(etcd) => etcd.restart(server).await,
            Processes::ZooKeeper(zookeeper) => zookeeper.restart(server).await,
        }
        sleep_until(end).await;
        self.proxies[server].accept();
    }

    /// Makes Redis and etcd refuse new data, and PostgreSQL and ZooKeeper new connections, or ends that.
    pub(super) async fn set_full(&self, is_full: bool) {
        let limit_memory = async |servers: &[Server]| {
            let command = format!("CONFIG SET maxmemory {}", u8::from(is_full));
            for server in servers {
                run(&mut server.connection().await, &command).await;
            }
        };
        match &self.processes {
            Processes::Redis(all) => limit_memory(all).await,
            Processes::Sentinels(all) => limit_memory(all.servers()).await,
            Processes::Cluster(cluster) => limit_memory(cluster.nodes()).await,
            Processes::Postgres { servers, .. } => {
                // The limit does not apply to a superuser.
                let role = if is_full { "NOSUPERUSER CONNECTION LIMIT 0" } else { "SUPERUSER" };
                execute(&servers[0].url(), &format!("ALTER USER app {role}")).await;
            }
            Processes::Etcd(etcd) => set_space_alarm(etcd, is_full).await,
            // `maxClientCnxns` cannot be changed while a server runs.
            Processes::ZooKeeper(_) if is_full => self.proxies.iter().for_each(Proxy::refuse),
            Processes::ZooKeeper(_) => self.proxies.iter().for_each(Proxy::accept),
        }
    }

    pub(super) async fn counters(&self) -> Counters {
        let logins = match &self.processes {
            Processes::Etcd(etcd) => Some(etcd.metric(ETCD_LOGINS).await),
            _ => None,
        };
        Counters { connections: self.proxies.iter().map(Proxy::connections).collect(), logins }
    }

    /// Returns the new connections of the server that has got the most, and the new logins of all servers.
    pub(super) async fn opened_since(&self, before: &Counters) -> (u64, Option<u64>) {
        let now = self.counters().await;
        let connections = now.connections.iter().zip(&before.connections);
        let connections = connections.map(|(now, before)| now - before).max().unwrap_or(0);
        (connections, now.logins.zip(before.logins).map(|(now, before)| now - before))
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

async fn start_independent(scheme: &str, count: usize) -> Servers {
    let disks = disks(count);
    let start = |disk| configure(Server::builder(), disk).durable().start();
    let servers = join_all(disks.iter().map(start)).await;
    let proxies = proxies(&servers);
    Servers { url: url(scheme, &proxies), proxies, disks, processes: Processes::Redis(servers) }
}

async fn start_sentinels() -> Servers {
    let disks = disks(MEMBERS);
    let all = Sentinels::start_with("direct", configure_in_turn(&disks)).await;
    let proxies = proxies(members(&all));
    // The managers get the master's address from the sentinels, so those have to know it by that of its proxy. A new
    // name also has Redis' default times, instead of those of the harness.
    let master = format!("127.0.0.1 {}", proxies[0].addr().port());
    for sentinel in all.sentinels() {
        let mut sentinel = sentinel.connection().await;
        run(&mut sentinel, "SENTINEL REMOVE direct").await;
        run(&mut sentinel, &format!("SENTINEL MONITOR drill {master} 2")).await;
    }
    for replica in &all.servers()[1..] {
        run(&mut replica.connection().await, &format!("REPLICAOF {master}")).await;
    }
    all.servers()[0].wait_for_replicas(MEMBERS - 1).await;
    let url = url("redis-sentinel", &proxies[MEMBERS..]) + "/drill";
    Servers { url, proxies, disks, processes: Processes::Sentinels(all) }
}

/// Returns the master, the replicas and the sentinels, in this order.
fn members(all: &Sentinels) -> Vec<&Server> {
    all.servers().iter().chain(all.sentinels()).collect()
}

async fn start_cluster() -> Servers {
    let disks = disks(2 * MEMBERS);
    let cluster = Cluster::start_with(configure_in_turn(&disks)).await;
    let proxies = proxies(cluster.nodes());
    for (node, proxy) in proxies.iter().enumerate() {
        // Otherwise the managers would learn the real addresses, and bypass the proxies.
        let announce = format!("CONFIG SET cluster-announce-port {}", proxy.addr().port());
        cluster.run(node, &announce).await;
    }
    for node in 0..proxies.len() {
        eventually("the node knows the new addresses", LIMIT, async || {
            let known: String = cluster.query(node, "CLUSTER NODES").await;
            proxies.iter().all(|proxy| known.contains(&format!("{}@", proxy.addr())))
        })
        .await;
        // Only now, because news spreads more slowly with the default.
        cluster.run(node, "CONFIG SET cluster-node-timeout 15000").await;
    }
    cluster.wait_until_healthy().await;
    let url = url("redis-cluster", &proxies[..MEMBERS]);
    Servers { url, proxies, disks, processes: Processes::Cluster(cluster) }
}

fn configure(server: ServerBuilder, disk: &Disk) -> ServerBuilder {
    let server = server.disk(disk).config(REDIS_USER).config("save 3600 1 300 100 60 10000");
    server.config("repl-ping-replica-period 10")
}

/// Gives each server that starts the next disk. Sentinels start last, and stay as they are.
fn configure_in_turn(disks: &[Disk]) -> impl Fn(ServerBuilder) -> ServerBuilder {
    let disks = RefCell::new(disks.iter());
    move |server| match disks.borrow_mut().next() {
        Some(disk) => configure(server, disk),
        None => server,
    }
}

async fn start_with_standby() -> Servers {
    let disks = disks(1);
    let primary = start_postgres(&disks[0]).await;
    let standby = primary.start_standby().await;
    let proxies = vec![Proxy::start(primary.addr()), Proxy::start(standby.addr())];
    let url = url("postgres", &proxies) + "/postgres?target_session_attrs=read-write";
    let processes = Processes::Postgres { servers: vec![primary, standby], _pooler: None };
    Servers { url, proxies, disks, processes }
}

async fn start_pgbouncer() -> Servers {
    let disks = disks(1);
    let server = start_postgres(&disks[0]).await;
    let logins = [("app", "pw"), ("postgres", "pw")];
    let pooler = PgBouncer::start_with_logins(&server, &["postgres"], &logins).await;
    let console = pooler.console_url().replace('@', ":pw@");
    execute(&console, "SET server_login_retry = 15").await;
    execute(&console, "SET max_client_conn = 400").await;
    let proxies = vec![Proxy::start(pooler.addr())];
    let processes = Processes::Postgres { servers: vec![server], _pooler: Some(pooler) };
    Servers { url: url("postgres", &proxies) + "/postgres", proxies, disks, processes }
}

async fn start_postgres(disk: &Disk) -> Postgres {
    // Fifty managers have 150 connections, and the default allows 100.
    let server = Postgres::start_on(disk, &[Postgres::FSYNC, "max_connections=400"]).await;
    let file = server.dir().join("data/pg_hba.conf");
    let rules = fs::read_to_string(&file).expect("the file is readable");
    fs::write(file, format!("host all app all scram-sha-256\n{rules}")).expect("it is writable");
    execute(&server.url(), "CREATE USER app SUPERUSER PASSWORD 'pw'; SELECT pg_reload_conf()")
        .await;
    server
}

async fn start_etcd() -> Servers {
    let disks = disks(MEMBERS);
    // Without a pre-vote, a member of etcd 3.4 begins an election after each stall.
    let etcd = Etcd::start_on(&disks, &[Etcd::DEFAULT_BCRYPT_COST, "--pre-vote"]).await;
    let _direct_url = etcd.enable_logins();
    // For `replay` and jobs.
    let grant =
        "--user=root:secret role grant-permission app --prefix=true readwrite lock-runtime.values/";
    etcd.ctl(&grant.split(' ').collect::<Vec<_>>());
    let proxies: Vec<_> = (0..MEMBERS).map(|member| Proxy::start(etcd.addr(member))).collect();
    Servers { url: url("etcd", &proxies), proxies, disks, processes: Processes::Etcd(etcd) }
}

async fn start_zookeeper() -> Servers {
    let disks = disks(MEMBERS);
    // All managers have the same address here, so they would share the limit for one machine.
    let settings = format!("{ZOO_SAMPLE}\nmaxSessionTimeout=40000\nmaxClientCnxns=0");
    let all = ZooKeeper::start_on(&disks, &settings).await;
    let proxies: Vec<_> = (0..MEMBERS).map(|server| Proxy::start(all.addr(server))).collect();
    let processes = Processes::ZooKeeper(all);
    Servers { url: url("zookeeper", &proxies), proxies, disks, processes }
}

fn disks(count: usize) -> Vec<Disk> {
    (0..count).map(|_| Disk::new()).collect()
}

fn proxies<'a>(servers: impl IntoIterator<Item = &'a Server>) -> Vec<Proxy> {
    servers.into_iter().map(|server| Proxy::start(server.addr())).collect()
}

fn url(scheme: &str, proxies: &[Proxy]) -> String {
    let hosts: Vec<_> = proxies.iter().map(|proxy| proxy.addr().to_string()).collect();
    format!("{scheme}://app:pw@{}", hosts.join(","))
}
