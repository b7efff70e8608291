//! The servers of each store.

use anyhow::Result;
use harness::{Deployment, Layout, ZooKeeper};

use crate::bench::Bench;
use crate::contenders::Contender::{self, Attribute, Guard, Raw, Sqlx, ZookeeperClient};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Store {
    Redis,
    /// With the append-only file that `once` needs.
    AppendingRedis,
    Postgres,
    SlowPostgres,
    Etcd,
    ZooKeeper,
}

impl Store {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Redis | Self::AppendingRedis => "Redis",
            Self::Postgres => "PostgreSQL",
            Self::SlowPostgres => "PostgreSQL with commits of 2 ms",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "ZooKeeper",
        }
    }

    pub(super) fn contenders(self) -> &'static [Contender] {
        match self {
            Self::Redis | Self::AppendingRedis => Contender::OF_REDIS,
            Self::Postgres | Self::SlowPostgres => &[Attribute, Guard, Raw, Sqlx],
            Self::Etcd => &[Attribute, Guard, Raw],
            Self::ZooKeeper => &[Attribute, Guard, Raw, ZookeeperClient],
        }
    }

    /// Starts the servers, and returns them with the URL of their leader. All contenders connect there, because the
    /// distance to the leader matters.
    pub(super) async fn start(self, bench: &Bench) -> Result<(String, Deployment)> {
        let durable = |layout| Deployment::quick(layout).durable();
        // An advisory lock takes a connection for each waiter.
        let postgres = || durable(Layout::Postgres).config(&["max_connections=300"]);
        let builder = match self {
            Self::Redis => Deployment::quick(Layout::Redis),
            Self::AppendingRedis => Deployment::quick(Layout::Redis).config(&["appendonly yes"]),
            Self::Postgres => postgres(),
            Self::SlowPostgres => postgres().config(&["commit_delay=2000", "commit_siblings=0"]),
            Self::Etcd => durable(Layout::Etcd),
            Self::ZooKeeper => durable(Layout::ZooKeeper).config(&[ZooKeeper::ANY_CONNECTIONS]),
        };
        let servers = builder.start().await;
        let url = servers.url_at([servers.addr(servers.leader().await)]);
        let version = crate::versions::server(&url).await?;
        bench.servers.borrow_mut().insert(version);
        Ok((url, servers))
    }
}
