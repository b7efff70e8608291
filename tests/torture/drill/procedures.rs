//! The operator's procedures, as `docs/operators/maintenance.md` describes them. Each starts its own servers.

use std::time::Duration;
use std::{fmt, mem, slice};

use clap::ValueEnum;
use futures_util::future::join_all;
use harness::{
    Cluster, Etcd, PgBouncer, Postgres, Sentinels, Server, ZooKeeper, eventually, redlock_url, run,
};
use tokio::time::sleep;

use super::probe::{CLUSTER_KEYS, Probe, Target};
use super::service::{Plan, Service};
use super::silence;
use crate::database::connect;
use crate::ensemble::MEMBERS;
use crate::load::TTL;
use crate::topology::Topology;

/// How long a server stays down in a restart. Real servers have more data to load than these, which would be back
/// before most calls had noticed.
const DOWNTIME: Duration = Duration::from_secs(1);
/// How often a single server is restarted. Each restart catches other requests in flight.
const RESTARTS: usize = 3;
/// How long a new Redlock server takes no part: the ttl and a second, and another because Redis rounds its uptime.
const QUARANTINE: Duration = TTL.saturating_add(Duration::from_secs(2));
/// The times of `zoo_sample.cfg`. The harness has shorter ones, which hide a slow election.
pub(super) const ZOO_SAMPLE: &str = "tickTime=2000\ninitLimit=10\nsyncLimit=5";

/// What an operator does to the servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Procedure {
    /// Restarts of one Redis with an append-only file
    RedisRestart,
    /// `SENTINEL FAILOVER`, for clients without `replicas`
    SentinelFailover,
    /// A rolling restart of three masters and their replicas
    ClusterRestart,
    /// One of three Redlock servers dies
    RedlockCrash,
    /// A rolling restart of three Redlock servers that write each change to disk
    RedlockRestart,
    /// A rolling restart of three Redlock servers without persistence
    RedlockRestartEmpty,
    /// Restarts of PostgreSQL
    PostgresRestart,
    /// A switchover to a standby, and back
    PostgresSwitchover,
    /// Restarts of PostgreSQL while PgBouncer is paused
    PgbouncerPause,
    /// A rolling restart of three members of etcd
    EtcdRestart,
    /// A rolling restart of three servers of ZooKeeper
    ZookeeperRestart,
    /// A sentinel and a replica, and then the master, are dead and later silent
    SentinelSilence,
    /// A master of a cluster is dead, and later silent
    ClusterSilence,
    /// One of three Redlock servers is dead, and later silent
    RedlockSilence,
    /// The primary is dead, and later its successor is silent
    PostgresSilence,
    /// A member of etcd is dead, and later each is silent in turn
    EtcdSilence,
    /// A server of ZooKeeper is dead, and later each is silent in turn
    ZookeeperSilence,
}

impl Procedure {
    pub(super) fn topology(self) -> Topology {
        match self {
            Self::RedisRestart => Topology::Server,
            Self::SentinelFailover | Self::SentinelSilence => Topology::Sentinel,
            Self::ClusterRestart | Self::ClusterSilence => Topology::Cluster,
            Self::RedlockCrash
            | Self::RedlockRestart
            | Self::RedlockRestartEmpty
            | Self::RedlockSilence => Topology::Redlock,
            Self::PostgresRestart
            | Self::PostgresSwitchover
            | Self::PgbouncerPause
            | Self::PostgresSilence => Topology::Postgres,
            Self::EtcdRestart | Self::EtcdSilence => Topology::Etcd,
            Self::ZookeeperRestart | Self::ZookeeperSilence => Topology::ZooKeeper,
        }
    }

    /// Runs the servers, the service and the steps, and leaves the history in the folder of the plan.
    pub(super) async fn run(self, plan: Plan) {
        match self {
            Self::RedisRestart => restart_redis(plan).await,
            Self::SentinelFailover => fail_over_sentinel(plan).await,
            Self::ClusterRestart => restart_cluster(plan).await,
            Self::RedlockCrash => crash_redlock(plan).await,
            Self::RedlockRestart => restart_redlock(plan).await,
            Self::RedlockRestartEmpty => restart_redlock_empty(plan).await,
            Self::PostgresRestart => restart_postgres(plan).await,
            Self::PostgresSwitchover => switch_postgres_over(plan).await,
            Self::PgbouncerPause => pause_pgbouncer(plan).await,
            Self::EtcdRestart => restart_etcd(plan).await,
            Self::ZookeeperRestart => restart_zookeeper(plan).await,
            Self::SentinelSilence => silence::sentinel(plan).await,
            Self::ClusterSilence => silence::cluster(plan).await,
            Self::RedlockSilence => silence::redlock(plan).await,
            Self::PostgresSilence => silence::postgres(plan).await,
            Self::EtcdSilence => silence::etcd(plan).await,
            Self::ZookeeperSilence => silence::zookeeper(plan).await,
        }
    }
}

impl fmt::Display for Procedure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is hidden").get_name())
    }
}

async fn restart_redis(plan: Plan) {
    let mut server = Server::builder().config("appendonly yes").start().await;
    let probe = Probe::of_majority(slice::from_ref(&server));
    let mut service = Service::start(plan, &server.url(), probe).await;
    for _ in 0..RESTARTS {
        service.step("restart", restart(&mut server)).await;
    }
    service.stop().await;
}

async fn fail_over_sentinel(plan: Plan) {
    let sentinels = Sentinels::start("drill").await;
    // Redis' defaults. With the short times of the harness, a busy machine causes failovers that are not planned.
    let defaults = "SENTINEL SET drill down-after-milliseconds 30000 failover-timeout 180000";
    for sentinel in sentinels.sentinels() {
        run(&mut sentinel.connection().await, defaults).await;
    }
    // The first sentinel gets the command, so it is the first to know the new master.
    let master = Target::Sentinel { addr: sentinels.sentinels()[0].addr(), service: "drill" };
    let mut service = Service::start(plan, &sentinels.url(), Probe::new(1, [master])).await;
    for _ in 0..2 {
        sentinels.wait_until_healthy().await;
        service.step("SENTINEL FAILOVER", sentinels.fail_over()).await;
    }
    service.stop().await;
}

async fn restart_cluster(plan: Plan) {
    // With the second of the harness, a busy machine causes failovers that are not planned.
    let mut cluster = Cluster::start_with(|node| node.config("cluster-node-timeout 5000")).await;
    let mut service = Service::start(plan, &cluster.url(), Probe::of_cluster(&cluster)).await;
    for master in 0..CLUSTER_KEYS.len() {
        let replica = master + CLUSTER_KEYS.len();
        service.step("restart of a replica", restart_node(&mut cluster, replica)).await;
        let fail_over = async {
            cluster.fail_over(replica, "").await;
            cluster.wait_until_healthy().await;
        };
        service.step("CLUSTER FAILOVER", fail_over).await;
        service.step("restart of the old master", restart_node(&mut cluster, master)).await;
    }
    service.stop().await;
}

async fn restart_node(cluster: &mut Cluster, node: usize) {
    cluster.nodes()[node].shut_down().await;
    sleep(DOWNTIME).await;
    cluster.restart(node).await;
    cluster.wait_until_healthy().await;
}

async fn crash_redlock(plan: Plan) {
    let servers = join_all((0..MEMBERS).map(|_| Server::builder().durable().start())).await;
    let mut service = start_on_redlock(plan, &servers).await;
    service.step("kill", async { servers[0].kill() }).await;
    service.stop().await;
}

async fn restart_redlock(plan: Plan) {
    let mut servers = join_all((0..MEMBERS).map(|_| Server::builder().durable().start())).await;
    let mut service = start_on_redlock(plan, &servers).await;
    for server in &mut servers {
        service.step("restart", restart(server)).await;
    }
    service.stop().await;
}

async fn restart_redlock_empty(plan: Plan) {
    let mut servers = join_all((0..MEMBERS).map(|_| Server::start())).await;
    sleep(QUARANTINE).await;
    let mut service = start_on_redlock(plan, &servers).await;
    for (number, server) in servers.iter_mut().enumerate() {
        if number > 0 {
            // By then, the previous server takes part again, and each held lock has been renewed there.
            sleep(QUARANTINE).await;
        }
        service.step("restart", restart(server)).await;
    }
    service.stop().await;
}

async fn start_on_redlock(plan: Plan, servers: &[Server]) -> Service {
    let url = redlock_url(servers.iter().map(Server::addr));
    Service::start(plan, &url, Probe::of_majority(servers)).await
}

async fn restart(server: &mut Server) {
    server.shut_down().await;
    sleep(DOWNTIME).await;
    server.restart().await;
}

async fn restart_postgres(plan: Plan) {
    let mut server = Postgres::start_with(&[Postgres::FSYNC]).await;
    let probe = Probe::new(1, [Target::Postgres { url: server.url() }]);
    let mut service = Service::start(plan, &server.url(), probe).await;
    for _ in 0..RESTARTS {
        service.step("restart", restart_database(&mut server)).await;
    }
    service.stop().await;
}

async fn switch_postgres_over(plan: Plan) {
    let mut primary = Postgres::start_with(&[Postgres::FSYNC]).await;
    // Otherwise the backup would spread a checkpoint over many seconds.
    execute(&primary.url(), "CHECKPOINT").await;
    let mut standby = primary.start_standby().await;
    let (first, second) = (primary.addr(), standby.addr());
    let url =
        format!("postgres://postgres@{first},{second}/postgres?target_session_attrs=read-write");
    let probe = Probe::new(1, [primary.url(), standby.url()].map(|url| Target::Postgres { url }));
    let mut service = Service::start(plan, &url, probe).await;
    for _ in 0..2 {
        wait_for_standby(&primary).await;
        let switch_over = async {
            // The standby is asynchronous, but a primary that shuts down sends it the rest of its log.
            primary.shut_down().await;
            sleep(DOWNTIME).await;
            standby.promote().await;
            primary.restart_as_standby_of(&standby).await;
        };
        service.step("switchover", switch_over).await;
        mem::swap(&mut primary, &mut standby);
    }
    service.stop().await;
}

async fn wait_for_standby(primary: &Postgres) {
    let client = connect(&primary.url()).await.expect("the primary accepts connections");
    let streaming = "SELECT FROM pg_stat_replication WHERE state = 'streaming'";
    eventually("the standby follows", Duration::from_secs(60), async || {
        !client.query(streaming, &[]).await.expect("the primary replies").is_empty()
    })
    .await;
}

async fn pause_pgbouncer(plan: Plan) {
    let mut server = Postgres::start_with(&[Postgres::FSYNC]).await;
    let pooler = PgBouncer::start(&server).await;
    let probe = Probe::new(1, [Target::Postgres { url: pooler.url() }]);
    let mut service = Service::start(plan, &pooler.url(), probe).await;
    for _ in 0..RESTARTS {
        let restart = async {
            execute(&pooler.console_url(), "PAUSE").await;
            restart_database(&mut server).await;
            execute(&pooler.console_url(), "RESUME").await;
        };
        service.step("PAUSE, restart, RESUME", restart).await;
    }
    service.stop().await;
}

async fn restart_database(server: &mut Postgres) {
    server.shut_down().await;
    sleep(DOWNTIME).await;
    server.restart().await;
}

pub(super) async fn execute(url: &str, command: &str) {
    let client = connect(url).await.expect("the server accepts connections");
    client.batch_execute(command).await.unwrap_or_else(|error| panic!("{command}: {error:?}"));
}

async fn restart_etcd(plan: Plan) {
    let mut etcd = Etcd::start_with(&[Etcd::FSYNC]).await;
    let probe = Probe::new(1, (0..MEMBERS).map(|member| Target::Etcd(etcd.addr(member))));
    let mut service = Service::start(plan, &etcd.url(), probe).await;
    for _ in 0..2 {
        for member in leader_last(etcd.leader().await) {
            let restart = async {
                etcd.shut_down(member).await;
                sleep(DOWNTIME).await;
                etcd.restart(member).await;
            };
            service.step("restart", restart).await;
        }
    }
    service.stop().await;
}

async fn restart_zookeeper(plan: Plan) {
    let usual = format!("{ZOO_SAMPLE}\n{}", ZooKeeper::FSYNC);
    let mut zookeeper = ZooKeeper::start_with(MEMBERS, &usual).await;
    let probe = Probe::new(1, (0..MEMBERS).map(|server| Target::ZooKeeper(zookeeper.addr(server))));
    let mut service = Service::start(plan, &zookeeper.url(), probe).await;
    for _ in 0..2 {
        for server in leader_last(zookeeper.leader().await) {
            let restart = async {
                // No downtime is added: Java is slow to start, and the election should meet a server that is starting.
                zookeeper.shut_down(server).await;
                zookeeper.restart(server).await;
            };
            service.step("restart", restart).await;
        }
    }
    service.stop().await;
}

/// Returns the order of a rolling restart that needs only one election.
fn leader_last(leader: usize) -> impl Iterator<Item = usize> {
    (1..=MEMBERS).map(move |offset| (leader + offset) % MEMBERS)
}
