//! The servers of each store.

use std::any::Any;

use anyhow::{Context as _, Result};
use harness::{Etcd, Postgres, Proxy, Server, ZooKeeper};

use crate::bench::Bench;
use crate::contenders::Contender::{self, Attribute, Guard, Raw, Sqlx, ZookeeperClient};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Store {
    Redis,
    Postgres,
    SlowPostgres,
    Etcd,
    ZooKeeper,
}

impl Store {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Redis => "Redis",
            Self::Postgres => "PostgreSQL",
            Self::SlowPostgres => "PostgreSQL with commits of 2 ms",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "ZooKeeper",
        }
    }

    pub(super) fn contenders(self) -> &'static [Contender] {
        match self {
            Self::Redis => Contender::OF_REDIS,
            Self::Postgres | Self::SlowPostgres => &[Attribute, Guard, Raw, Sqlx],
            Self::Etcd => &[Attribute, Guard, Raw],
            Self::ZooKeeper => &[Attribute, Guard, Raw, ZookeeperClient],
        }
    }

    /// Starts the servers, and returns their URL and the value that keeps them running.
    ///
    /// All contenders connect to the leader, because the distance to it matters.
    pub(super) async fn start(self, bench: &Bench) -> Result<(String, Box<dyn Any>)> {
        let (url, servers): (_, Box<dyn Any>) = match self {
            Self::Redis => {
                let server = Server::start().await;
                (server.url(), Box::new(server))
            }
            Self::Postgres | Self::SlowPostgres => {
                let delay =
                    if self == Self::Postgres { "commit_delay=0" } else { "commit_delay=2000" };
                // An advisory lock takes a connection for each waiter.
                let settings = ["fsync=on", delay, "commit_siblings=0", "max_connections=300"];
                let server = Postgres::start_with(&settings).await;
                (server.url(), Box::new(server))
            }
            Self::Etcd => {
                let cluster = Etcd::start_with(&[Etcd::FSYNC]).await;
                (cluster.url_of([cluster.leader().await]), Box::new(cluster))
            }
            Self::ZooKeeper => {
                // All clients have one address, so they would share the default limit of 60 connections.
                let settings = format!("{}\nmaxClientCnxns=0", ZooKeeper::FSYNC);
                let ensemble = ZooKeeper::start_with(3, &settings).await;
                (ensemble.url_of([ensemble.leader().await]), Box::new(ensemble))
            }
        };
        let version = crate::versions::server(&url).await?;
        bench.servers.borrow_mut().insert(version);
        Ok((url, servers))
    }
}

/// Starts a proxy before the one server of a URL, and returns it with the URL that leads through it.
pub(super) fn behind_proxy(url: &str) -> Result<(String, Proxy)> {
    let server = url.split('/').nth(2).and_then(|authority| authority.rsplit('@').next());
    let server = server.context("the URL has no server")?;
    let proxy = Proxy::start(server.parse()?);
    Ok((url.replace(server, &proxy.addr().to_string()), proxy))
}
