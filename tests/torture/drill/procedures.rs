//! The operator's procedures, as each store's page in `docs/reference` describes them. This file also starts the servers
//! of the drills in `silence.rs`.

use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, mem};

use clap::ValueEnum;
use harness::{Deployment, Etcd, Layout, Postgres, ZooKeeper, eventually, run_on_all};
use tokio::time::sleep;

use super::service::Service;
use super::silence;
use crate::database::{connect, execute};
use crate::plans::OUTAGE_TTL;

/// How long a server stays down in a restart. Real servers have more data to load than these, which would be back
/// before most calls had noticed.
const DOWNTIME: Duration = Duration::from_secs(1);
/// How often a single server is restarted. Each restart catches other requests in flight.
const RESTARTS: usize = 3;
/// How long a new Redlock server takes no part: the ttl and a second, and another because Redis rounds its uptime.
const QUARANTINE: Duration = OUTAGE_TTL.saturating_add(Duration::from_secs(2));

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
    pub(super) fn layout(self) -> Layout {
        match self {
            Self::RedisRestart => Layout::Redis,
            Self::SentinelFailover | Self::SentinelSilence => Layout::Sentinel,
            Self::ClusterRestart | Self::ClusterSilence => Layout::Cluster,
            Self::RedlockCrash
            | Self::RedlockRestart
            | Self::RedlockRestartEmpty
            | Self::RedlockSilence => Layout::Redlock,
            Self::PostgresRestart | Self::PostgresSwitchover | Self::PostgresSilence => {
                Layout::Postgres
            }
            Self::PgbouncerPause => Layout::PgBouncer,
            Self::EtcdRestart | Self::EtcdSilence => Layout::Etcd,
            Self::ZookeeperRestart | Self::ZookeeperSilence => Layout::ZooKeeper,
        }
    }

    /// Runs the servers, the service and the steps, and leaves the history in `dir`.
    pub(super) async fn run(self, dir: PathBuf, seed: u64) {
        let mut servers = self.start_servers().await;
        let mut service = Service::start(&servers, dir, seed).await;
        self.take_steps(&mut servers, &mut service).await;
        service.stop().await;
    }

    async fn start_servers(self) -> Deployment {
        let quick = Deployment::quick(self.layout());
        let builder = match self {
            Self::RedisRestart => quick.config(&["appendonly yes"]),
            Self::SentinelFailover => quick.failover_after(Duration::from_secs(30)),
            Self::ClusterRestart => quick.failover_after(Duration::from_secs(5)),
            Self::SentinelSilence | Self::ClusterSilence => {
                quick.failover_after(Duration::from_secs(3))
            }
            Self::RedlockRestartEmpty => quick,
            Self::PostgresSwitchover => quick.durable().size(2),
            // An old primary cannot return without a new backup, so each of two failovers needs a standby.
            Self::PostgresSilence => quick.durable().size(3),
            Self::EtcdSilence => quick.durable().config(&[Etcd::PRE_VOTE]),
            Self::ZookeeperRestart => quick.durable().config(&[ZooKeeper::SAMPLE_TIMES]),
            _ => quick.durable(),
        };
        let servers = builder.start().await;
        if self == Self::RedlockRestartEmpty {
            sleep(QUARANTINE).await;
        }
        servers
    }

    async fn take_steps(self, servers: &mut Deployment, service: &mut Service) {
        match self {
            Self::RedisRestart | Self::PostgresRestart => {
                restart_all(servers, service, RESTARTS).await;
            }
            Self::RedlockRestart => restart_all(servers, service, 1).await,
            Self::EtcdRestart | Self::ZookeeperRestart => restart_all(servers, service, 2).await,
            Self::SentinelFailover => fail_over_sentinel(servers, service).await,
            Self::ClusterRestart => restart_cluster(servers, service).await,
            Self::RedlockCrash => service.step("kill", async { servers.kill(0) }).await,
            Self::RedlockRestartEmpty => restart_redlock_empty(servers, service).await,
            Self::PostgresSwitchover => switch_postgres_over(servers, service).await,
            Self::PgbouncerPause => pause_pgbouncer(servers, service).await,
            Self::SentinelSilence => silence::sentinel(servers, service).await,
            Self::ClusterSilence => silence::cluster(servers, service).await,
            Self::RedlockSilence => silence::redlock(servers, service).await,
            Self::PostgresSilence => silence::postgres(servers, service).await,
            Self::EtcdSilence | Self::ZookeeperSilence => silence::ensemble(servers, service).await,
        }
    }
}

impl fmt::Display for Procedure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is hidden").get_name())
    }
}

/// Restarts one server after the other. The leader comes last, so that each round needs only one election.
async fn restart_all(servers: &mut Deployment, service: &mut Service, rounds: usize) {
    for _ in 0..rounds {
        let (leader, size) = (servers.leader().await, servers.all().len());
        for offset in 1..=size {
            let server = (leader + offset) % size;
            if servers.layout() == Layout::Etcd && server == servers.leader().await {
                service.transfer_leadership(restart(servers, server)).await;
            } else {
                service.step("restart", restart(servers, server)).await;
            }
        }
    }
}

async fn restart(servers: &mut Deployment, server: usize) {
    servers.shut_down(server).await;
    // Java is slow to start anyway, and the election should meet a server that is starting.
    if servers.layout() != Layout::ZooKeeper {
        sleep(DOWNTIME).await;
    }
    servers.restart(server).await;
    servers.wait_until_healthy().await;
}

async fn fail_over_sentinel(servers: &Deployment, service: &mut Service) {
    let group = servers.sentinel_group();
    // Redis' default. With the short time of the harness, a busy machine could abort the failover.
    let default = format!("SENTINEL SET {} failover-timeout 180000", Deployment::SERVICE);
    run_on_all(group.sentinels(), &default).await;
    for _ in 0..2 {
        group.wait_until_healthy().await;
        service.step("SENTINEL FAILOVER", group.fail_over()).await;
    }
}

async fn restart_cluster(servers: &mut Deployment, service: &mut Service) {
    // The replicas are in the order of their masters.
    for (master, replica) in servers.replicas().enumerate() {
        service.step("restart of a replica", restart(servers, replica)).await;
        let fail_over = async {
            servers.cluster().fail_over(replica, "").await;
            servers.wait_until_healthy().await;
        };
        service.step("CLUSTER FAILOVER", fail_over).await;
        service.step("restart of the old master", restart(servers, master)).await;
    }
}

async fn restart_redlock_empty(servers: &mut Deployment, service: &mut Service) {
    for server in servers.all() {
        if server > 0 {
            // By then, the previous server takes part again, and each held lock has been renewed there.
            sleep(QUARANTINE).await;
        }
        service.step("restart", restart(servers, server)).await;
    }
}

async fn switch_postgres_over(servers: &mut Deployment, service: &mut Service) {
    let [primary, standby] = servers.postgres_mut() else { unreachable!("there are two servers") };
    for _ in 0..2 {
        wait_for_standby(primary).await;
        let switch_over = async {
            // The standby is asynchronous, but a primary that shuts down sends it the rest of its log.
            primary.shut_down().await;
            sleep(DOWNTIME).await;
            standby.promote().await;
            primary.restart_as_standby_of(standby).await;
        };
        service.step("switchover", switch_over).await;
        mem::swap(primary, standby);
    }
}

async fn wait_for_standby(primary: &Postgres) {
    let client = connect(&primary.url()).await.expect("the primary accepts connections");
    let streaming = "SELECT FROM pg_stat_replication WHERE state = 'streaming'";
    eventually("the standby follows", Duration::from_secs(60), async || {
        !client.query(streaming, &[]).await.expect("the primary replies").is_empty()
    })
    .await;
}

async fn pause_pgbouncer(servers: &mut Deployment, service: &mut Service) {
    let console = servers.pgbouncer().console_url();
    for _ in 0..RESTARTS {
        let step = async {
            execute(&console, "PAUSE").await;
            restart(servers, 0).await;
            execute(&console, "RESUME").await;
        };
        service.step("PAUSE, restart, RESUME", step).await;
    }
}
