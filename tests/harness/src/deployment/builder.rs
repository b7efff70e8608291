//! The options of a deployment, and the start of its servers.

use std::time::Duration;

use super::{Deployment, Layout, Processes, postgres, redis};
use crate::{Disk, Etcd, Postgres, Proxy, ZooKeeper};

/// The options of a [`Deployment`].
#[derive(Debug)]
#[must_use = "nothing runs before `start`"]
pub struct DeploymentBuilder {
    layout: Layout,
    /// The number of servers that keep data.
    pub(super) size: usize,
    pub(super) settings: Vec<&'static str>,
    pub(super) is_production: bool,
    pub(super) is_durable: bool,
    is_proxied: bool,
    failover_after: Option<Duration>,
}

impl DeploymentBuilder {
    pub(super) fn quick(layout: Layout) -> Self {
        let size = match layout {
            Layout::Redis | Layout::Postgres | Layout::PgBouncer => 1,
            Layout::Sentinel | Layout::Redlock | Layout::Etcd | Layout::ZooKeeper => 3,
            Layout::Cluster => 6,
        };
        Self {
            layout,
            size,
            settings: Vec::new(),
            is_production: false,
            is_durable: false,
            is_proxied: false,
            failover_after: None,
        }
    }

    pub(super) fn production(layout: Layout) -> Self {
        let builder = Self { is_production: true, ..Self::quick(layout) }.durable();
        match layout {
            Layout::Redis | Layout::Redlock => builder.config(redis::PRODUCTION),
            Layout::Sentinel => {
                builder.config(redis::PRODUCTION).failover_after(Duration::from_secs(30))
            }
            Layout::Cluster => {
                builder.config(redis::PRODUCTION).failover_after(Duration::from_secs(15))
            }
            // Fifty managers have 150 connections, and the default allows 100.
            Layout::Postgres | Layout::PgBouncer => builder.config(&["max_connections=400"]),
            Layout::Etcd => builder.config(&[Etcd::DEFAULT_BCRYPT_COST, Etcd::PRE_VOTE]),
            Layout::ZooKeeper => builder.config(&[
                ZooKeeper::SAMPLE_TIMES,
                ZooKeeper::ANY_CONNECTIONS,
                "maxSessionTimeout=40000",
            ]),
        }
    }

    /// Sets the number of servers of Redlock, PostgreSQL, etcd or ZooKeeper. The other layouts have a fixed size.
    pub fn size(self, size: usize) -> Self {
        use Layout::{Etcd, Postgres, Redlock, ZooKeeper};
        assert!(matches!(self.layout, Redlock | Postgres | Etcd | ZooKeeper), "the size is fixed");
        Self { size, ..self }
    }

    /// Adds settings to each server that keeps data, in the syntax of that server.
    pub fn config(mut self, settings: &[&'static str]) -> Self {
        self.settings.extend(settings);
        self
    }

    /// Makes each write wait for the disk. The servers of Redlock may then vote from their start.
    pub fn durable(self) -> Self {
        let setting = match self.layout {
            Layout::Postgres | Layout::PgBouncer => Postgres::FSYNC,
            Layout::Etcd => Etcd::FSYNC,
            Layout::ZooKeeper => ZooKeeper::FSYNC,
            _ => "appendonly yes\nappendfsync always",
        };
        Self { is_durable: true, ..self }.config(&[setting])
    }

    /// Puts a [`Proxy`] before each server. Sentinels and the nodes of a cluster announce the proxies, so clients and
    /// Redis replicas cannot bypass them. Sentinels know only the proxy of the first master, so do not fail them over.
    pub fn proxied(self) -> Self {
        Self { is_proxied: true, ..self }
    }

    /// Sets for how long a master may be silent before sentinels or a cluster replace it. The quick default is a
    /// second, with which a busy machine causes failovers of its own. For proxied sentinels, it is 30 seconds.
    pub fn failover_after(self, silence: Duration) -> Self {
        assert!(matches!(self.layout, Layout::Sentinel | Layout::Cluster), "it has no failover");
        Self { failover_after: Some(silence), ..self }
    }

    /// Starts the servers, and waits until they are ready.
    pub async fn start(self) -> Deployment {
        let Self { layout, is_production, .. } = self;
        let disks = self.create_disks();
        // Boxed, because the future is large, and would become a part of each caller's.
        let processes = Box::pin(self.start_processes(&disks)).await;
        let mut servers =
            Deployment { layout, is_production, proxies: Vec::new(), processes, disks };
        if self.is_proxied {
            servers.proxies = servers.all().map(|it| Proxy::start(servers.addr(it))).collect();
            redis::announce_proxies(&servers).await;
        }
        // This comes last, because a cluster with a long timeout is slow to spread the new addresses.
        if let Some(silence) = self.failover_after {
            redis::delay_failovers(&servers, silence).await;
        }
        servers
    }

    fn create_disks(&self) -> Vec<Disk> {
        let count = match self.layout {
            _ if !self.is_production => 0,
            Layout::Postgres => 1, // for the primary
            _ => self.size,
        };
        (0..count).map(|_| Disk::new()).collect()
    }

    async fn start_processes(&self, disks: &[Disk]) -> Processes {
        match self.layout {
            Layout::Redis | Layout::Redlock => {
                Processes::Redis(redis::start_independent(self, disks).await)
            }
            Layout::Sentinel => Processes::Sentinels(redis::start_sentinels(self, disks).await),
            Layout::Cluster => Processes::Cluster(redis::start_cluster(self, disks).await),
            Layout::Postgres => Processes::Postgres(postgres::start(self, disks).await, None),
            Layout::PgBouncer => {
                let servers = postgres::start(self, disks).await;
                let pooler = postgres::start_pooler(self, &servers[0]).await;
                Processes::Postgres(servers, Some(pooler))
            }
            Layout::Etcd => Processes::Etcd(self.start_etcd(disks).await),
            Layout::ZooKeeper => {
                let settings = self.settings.join("\n");
                Processes::ZooKeeper(ZooKeeper::create(self.size, disks, &settings).await)
            }
        }
    }

    async fn start_etcd(&self, disks: &[Disk]) -> Etcd {
        let etcd = Etcd::create(self.size, disks, None, &self.settings).await;
        if self.is_production {
            let _direct_url = etcd.enable_logins();
            // For `replay` and jobs.
            let grant = "role grant-permission app --prefix=true readwrite lock-runtime.values/";
            etcd.ctl(&grant.split(' ').chain(["--user=root:secret"]).collect::<Vec<_>>());
        }
        etcd
    }
}
