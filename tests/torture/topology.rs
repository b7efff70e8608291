//! The topologies of the torture test: their settings, and what the checker may expect of each.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use harness::{Deployment, Layout, run_on_all};

use crate::TTL;
use crate::faults::{Fault, GroupFault};
use crate::history::PREFIX;

/// Makes sentinels demote a returning master sooner; by default, they wait for ten seconds.
const FAST_SENTINELS: &str = "SENTINEL DEBUG INFO-PERIOD 1000 PUBLISH-PERIOD 500";
/// The delay applies only to a durable server.
const SLOW_COMMITS: &[&str] = &["commit_delay=5000", "commit_siblings=0"];
const SINGLE_REDIS: &[&str] = &[
    // On a busy disk, one `fsync` can outlast a lease. The kernel keeps the writes of a killed server without it.
    "appendfsync no",
    "auto-aof-rewrite-percentage 0",
    "busy-reply-threshold 100",
    "enable-debug-command local",
];

/// The servers that keep the locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Topology {
    /// One server
    Server,
    /// A master with two replicas, monitored by three sentinels
    Sentinel,
    /// A cluster of three masters with a replica each
    Cluster,
    /// As `sentinel`, where both replicas have to acknowledge each grant
    Replicas,
    /// One server, and a replica 40 ms away that has to acknowledge each grant
    DistantReplica,
    /// Five independent servers, of which a majority grants
    Redlock,
    /// One PostgreSQL server
    Postgres,
    /// As `postgres`, where each commit takes 5 ms
    SlowCommits,
    /// Three members of etcd
    Etcd,
    /// Three servers of ZooKeeper
    #[value(name = "zookeeper")]
    ZooKeeper,
}

impl Topology {
    /// Starts the servers. A single Redis keeps its locks over a restart, unless it has `amnesia`.
    pub(crate) async fn start(self, amnesia: bool) -> Deployment {
        let quick = Deployment::quick(self.layout());
        let builder = match self {
            Self::Server | Self::DistantReplica if amnesia => quick.config(SINGLE_REDIS),
            Self::Server | Self::DistantReplica => {
                quick.config(SINGLE_REDIS).config(&["appendonly yes"])
            }
            Self::Sentinel | Self::Replicas | Self::Cluster | Self::Postgres => quick,
            // Without persistence, a killed server forgets its votes and must not vote for a while.
            Self::Redlock => quick.size(5),
            Self::SlowCommits => quick.durable().config(SLOW_COMMITS),
            Self::Etcd | Self::ZooKeeper => quick.durable(),
        };
        let servers = builder.start().await;
        if servers.layout() == Layout::Sentinel {
            run_on_all(servers.sentinel_group().sentinels(), FAST_SENTINELS).await;
        }
        servers
    }

    fn layout(self) -> Layout {
        match self {
            Self::Server | Self::DistantReplica => Layout::Redis,
            Self::Sentinel | Self::Replicas => Layout::Sentinel,
            Self::Cluster => Layout::Cluster,
            Self::Redlock => Layout::Redlock,
            Self::Postgres | Self::SlowCommits => Layout::Postgres,
            Self::Etcd => Layout::Etcd,
            Self::ZooKeeper => Layout::ZooKeeper,
        }
    }

    pub(crate) fn is_postgres(self) -> bool {
        matches!(self, Self::Postgres | Self::SlowCommits)
    }

    /// Whether a lock can have several holders.
    pub(crate) fn has_groups(self) -> bool {
        self != Self::Redlock
    }

    /// Whether `once` works.
    pub(crate) fn has_records(self) -> bool {
        !matches!(self, Self::Redlock | Self::ZooKeeper)
    }

    /// Whether a failover may lose the last locks.
    pub(crate) fn loses_locks(self) -> bool {
        matches!(self, Self::Sentinel | Self::Cluster)
    }

    /// Returns how long the lock of a dead client lasts at most. A new leader of etcd prolongs all leases, the
    /// shortest of which have two seconds.
    pub(crate) fn ttl(self) -> Duration {
        if matches!(self, Self::Etcd | Self::ZooKeeper) { 5 * *TTL } else { *TTL }
    }

    /// Returns a substring by which a proxy recognizes a request for a lock.
    pub(crate) fn request(self) -> &'static str {
        if self.is_postgres() { PREFIX } else { "EVAL" }
    }

    /// Returns the number of replicas that have to acknowledge each grant.
    pub(crate) fn replicas(self) -> u32 {
        match self {
            Self::Replicas => 2,
            Self::DistantReplica => 1,
            _ => 0,
        }
    }

    /// Whether this fault can block all grants until it is healed, so that the checker has to excuse that time.
    pub(crate) fn cannot_grant_during(self, fault: Fault) -> bool {
        match fault {
            Fault::Process(_) | Fault::Network(_) | Fault::Freeze(_) => false,
            Fault::Server(_) => true,
            Fault::Group(_, fault) => match self {
                Self::Sentinel | Self::Cluster => matches!(fault, GroupFault::Pause(_)),
                Self::Redlock => matches!(fault, GroupFault::Kill(_)),
                _ => true,
            },
        }
    }
}

impl From<Layout> for Topology {
    fn from(layout: Layout) -> Self {
        match layout {
            Layout::Redis => Self::Server,
            Layout::Sentinel => Self::Sentinel,
            Layout::Cluster => Self::Cluster,
            Layout::Redlock => Self::Redlock,
            Layout::Postgres | Layout::PgBouncer => Self::Postgres,
            Layout::Etcd => Self::Etcd,
            Layout::ZooKeeper => Self::ZooKeeper,
        }
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is hidden").get_name())
    }
}
