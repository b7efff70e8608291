//! All servers of one store, for tests that treat every store alike.
//!
//! ```no_run
//! # use harness::{Deployment, Layout};
//! # async fn example() {
//! let mut servers = Deployment::quick(Layout::Etcd).start().await;
//! let url = servers.url(); // for a manager
//! let leader = servers.leader().await;
//! servers.kill(leader);
//! servers.restart(leader).await;
//! # }
//! ```
//!
//! This file has what a test can do with the running servers. `builder.rs` has the options, and starts the servers
//! with the help of `redis.rs` and `postgres.rs`.

#![expect(clippy::missing_panics_doc, reason = "`Deployment` says when its methods panic")]

mod builder;
mod postgres;
mod redis;

use std::net::SocketAddr;
use std::ops::Range;

use crate::{Cluster, Disk, Etcd, PgBouncer, Postgres, Proxy, Sentinels, Server, ZooKeeper};
pub use builder::DeploymentBuilder;

/// Which servers a [`Deployment`] has, in the order in which they are numbered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// One Redis.
    Redis,
    /// A master, two replicas and three sentinels.
    Sentinel,
    /// Three masters, and then a replica of each.
    Cluster,
    /// Three independent Redis servers.
    Redlock,
    /// One PostgreSQL. Each further server is a standby of the one before it.
    Postgres,
    /// One PostgreSQL, which clients reach through PgBouncer.
    PgBouncer,
    /// Three members of etcd.
    Etcd,
    /// Three servers of ZooKeeper.
    ZooKeeper,
}

/// The running servers of one store. A server, its proxy and its disk have the same number.
///
/// A method that is named after a store, such as [`etcd`](Self::etcd), panics in a deployment of another store.
#[derive(Debug)]
pub struct Deployment {
    layout: Layout,
    is_production: bool,
    proxies: Vec<Proxy>,
    processes: Processes,
    disks: Vec<Disk>,
}

#[derive(Debug)]
enum Processes {
    /// Independent servers.
    Redis(Vec<Server>),
    Sentinels(Sentinels),
    Cluster(Cluster),
    Postgres(Vec<Postgres>, Option<PgBouncer>),
    Etcd(Etcd),
    ZooKeeper(ZooKeeper),
}

impl Deployment {
    /// The name under which sentinels know their master.
    pub const SERVICE: &str = "locks";

    /// Returns the builder of servers that start and fail over quickly. They have no password, and do not wait for the
    /// disk.
    pub fn quick(layout: Layout) -> DeploymentBuilder {
        DeploymentBuilder::quick(layout)
    }

    /// Returns the builder of servers with a password, and with the settings of production. `tests/README.md` lists
    /// them, and three exceptions. They write to [disks](Self::disks) that a test can slow down, and have room for 50
    /// managers.
    pub fn production(layout: Layout) -> DeploymentBuilder {
        DeploymentBuilder::production(layout)
    }

    /// Returns which servers it has.
    #[must_use]
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// Returns the numbers of all servers.
    #[must_use]
    pub fn all(&self) -> Range<usize> {
        0..match &self.processes {
            Processes::Sentinels(group) => group.servers().len() + group.sentinels().len(),
            Processes::Redis(_) | Processes::Cluster(_) => self.redis().len(),
            Processes::Postgres(servers, _) => servers.len(),
            Processes::Etcd(etcd) => etcd.size(),
            Processes::ZooKeeper(zookeeper) => zookeeper.size(),
        }
    }

    /// Returns the numbers of the Redis servers that have started as replicas.
    #[must_use]
    pub fn replicas(&self) -> Range<usize> {
        match &self.processes {
            Processes::Sentinels(group) => 1..group.servers().len(),
            Processes::Cluster(cluster) => cluster.nodes().len() / 2..cluster.nodes().len(),
            _ => 0..0,
        }
    }

    /// Returns the leader of etcd or ZooKeeper, or the master that the sentinels name. With proxied sentinels and in
    /// the other layouts, it returns 0, even after a failover.
    pub async fn leader(&self) -> usize {
        match &self.processes {
            Processes::Etcd(etcd) => etcd.leader().await,
            Processes::ZooKeeper(zookeeper) => zookeeper.leader().await,
            // With proxies, the sentinels name the proxy of the first server.
            Processes::Sentinels(group) if self.proxies.is_empty() => {
                let master = group.master().await.addr();
                self.all().find(|server| self.addr(*server) == master).expect("it is a server")
            }
            _ => 0,
        }
    }

    /// Returns the URL for a manager. It leads through the proxies, if there are any.
    #[must_use]
    pub fn url(&self) -> String {
        let servers = match self.layout {
            Layout::Sentinel => self.replicas().end..self.all().end, // the sentinels
            Layout::Cluster => 0..self.replicas().start,             // the masters
            _ => self.all(),
        };
        let addr = |server| self.proxies.get(server).map_or_else(|| self.addr(server), Proxy::addr);
        self.url_at(servers.map(addr))
    }

    /// Returns the URL for a manager that connects to these addresses instead.
    #[must_use]
    pub fn url_at(&self, addresses: impl IntoIterator<Item = SocketAddr>) -> String {
        let hosts: Vec<_> = addresses.into_iter().map(|addr| addr.to_string()).collect();
        let (scheme, path) = match self.layout {
            Layout::Redis => ("redis", ""),
            Layout::Sentinel => ("redis-sentinel", &*format!("/{}", Self::SERVICE)),
            Layout::Cluster => ("redis-cluster", ""),
            Layout::Redlock => ("redlock", ""),
            Layout::Postgres if hosts.len() > 1 => {
                ("postgres", "/postgres?target_session_attrs=read-write")
            }
            Layout::Postgres | Layout::PgBouncer => ("postgres", "/postgres"),
            Layout::Etcd => ("etcd", ""),
            Layout::ZooKeeper => ("zookeeper", ""),
        };
        let login = match scheme {
            _ if self.is_production => "app:pw@",
            "postgres" => "postgres@",
            _ => "",
        };
        format!("{scheme}://{login}{}{path}", hosts.join(","))
    }

    /// Returns the address of a server, or of its pooler. It bypasses the proxy.
    #[must_use]
    pub fn addr(&self, server: usize) -> SocketAddr {
        match &self.processes {
            Processes::Postgres(_, Some(pooler)) => pooler.addr(),
            Processes::Postgres(servers, None) => servers[server].addr(),
            Processes::Etcd(etcd) => etcd.addr(server),
            Processes::ZooKeeper(zookeeper) => zookeeper.addr(server),
            _ => self.redis_or_sentinel(server).addr(),
        }
    }

    /// Returns the proxy of each server, if it was started [with proxies](DeploymentBuilder::proxied).
    #[must_use]
    pub fn proxies(&self) -> &[Proxy] {
        &self.proxies
    }

    /// Returns the disks of a [production](Self::production) deployment. Sentinels and standbys have none.
    #[must_use]
    pub fn disks(&self) -> &[Disk] {
        &self.disks
    }

    /// Stops a server with `SIGSTOP`. Its connections stay open, and get no reply.
    pub fn pause(&self, server: usize) {
        match &self.processes {
            Processes::Postgres(servers, _) => servers[server].pause(),
            Processes::Etcd(etcd) => etcd.pause(server),
            Processes::ZooKeeper(zookeeper) => zookeeper.pause(server),
            _ => self.redis_or_sentinel(server).pause(),
        }
    }

    /// Continues a paused server.
    pub fn resume(&self, server: usize) {
        match &self.processes {
            Processes::Postgres(servers, _) => servers[server].resume(),
            Processes::Etcd(etcd) => etcd.resume(server),
            Processes::ZooKeeper(zookeeper) => zookeeper.resume(server),
            _ => self.redis_or_sentinel(server).resume(),
        }
    }

    /// Ends a server as a crash does.
    pub fn kill(&self, server: usize) {
        match &self.processes {
            Processes::Postgres(servers, _) => servers[server].kill(),
            Processes::Etcd(etcd) => etcd.kill(server),
            Processes::ZooKeeper(zookeeper) => zookeeper.kill(server),
            _ => self.redis_or_sentinel(server).kill(),
        }
    }

    /// Ends a server as an operator does, and waits for its end.
    pub async fn shut_down(&self, server: usize) {
        match &self.processes {
            Processes::Postgres(servers, _) => servers[server].shut_down().await,
            Processes::Etcd(etcd) => etcd.shut_down(server).await,
            Processes::ZooKeeper(zookeeper) => zookeeper.shut_down(server).await,
            _ => self.redis_or_sentinel(server).shut_down().await,
        }
    }

    /// Starts a server again, with its port and its files. If it is still running, it is killed first.
    pub async fn restart(&mut self, server: usize) {
        self.kill(server);
        match &mut self.processes {
            Processes::Redis(servers) => servers[server].restart().await,
            Processes::Sentinels(group) => match server.checked_sub(group.servers().len()) {
                Some(sentinel) => group.restart_sentinel(sentinel).await,
                None => group.restart(server).await,
            },
            Processes::Cluster(cluster) => cluster.restart(server).await,
            Processes::Postgres(servers, _) => servers[server].restart().await,
            Processes::Etcd(etcd) => etcd.restart(server).await,
            Processes::ZooKeeper(zookeeper) => zookeeper.restart(server).await,
        }
    }

    /// Waits until the sentinels or the nodes of a cluster agree on their masters, and the replicas are up to date. In
    /// the other layouts, it returns at once.
    pub async fn wait_until_healthy(&self) {
        match &self.processes {
            Processes::Sentinels(group) => group.wait_until_healthy().await,
            Processes::Cluster(cluster) => cluster.wait_until_healthy().await,
            _ => {}
        }
    }

    /// Returns the Redis servers that keep data, which leaves out the sentinels.
    #[must_use]
    pub fn redis(&self) -> &[Server] {
        match &self.processes {
            Processes::Redis(servers) => servers,
            Processes::Sentinels(group) => group.servers(),
            Processes::Cluster(cluster) => cluster.nodes(),
            _ => self.lacks("Redis"),
        }
    }

    fn redis_or_sentinel(&self, server: usize) -> &Server {
        match server.checked_sub(self.redis().len()) {
            Some(sentinel) => &self.sentinel_group().sentinels()[sentinel],
            None => &self.redis()[server],
        }
    }

    /// Returns the sentinels with their servers.
    #[must_use]
    pub fn sentinel_group(&self) -> &Sentinels {
        let Processes::Sentinels(group) = &self.processes else { self.lacks("sentinels") };
        group
    }

    /// Returns the Redis Cluster.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        let Processes::Cluster(cluster) = &self.processes else { self.lacks("cluster") };
        cluster
    }

    /// Returns the PostgreSQL servers.
    #[must_use]
    pub fn postgres(&self) -> &[Postgres] {
        let Processes::Postgres(servers, _) = &self.processes else { self.lacks("PostgreSQL") };
        servers
    }

    /// Returns the PostgreSQL servers, for a change of their roles.
    pub fn postgres_mut(&mut self) -> &mut [Postgres] {
        let Processes::Postgres(ref mut servers, _) = self.processes else {
            self.lacks("PostgreSQL")
        };
        servers
    }

    /// Returns the pooler.
    #[must_use]
    pub fn pgbouncer(&self) -> &PgBouncer {
        let Processes::Postgres(_, Some(pooler)) = &self.processes else { self.lacks("PgBouncer") };
        pooler
    }

    /// Returns the members of etcd.
    #[must_use]
    pub fn etcd(&self) -> &Etcd {
        let Processes::Etcd(etcd) = &self.processes else { self.lacks("etcd") };
        etcd
    }

    fn lacks(&self, what: &str) -> ! {
        panic!("the layout {:?} has no {what}", self.layout)
    }
}
