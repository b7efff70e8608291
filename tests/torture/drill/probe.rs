//! The probe: a client that shares no code with the manager, and records when the store accepts writes.
//!
//! The gaps between its records are the pauses by which the checker judges the manager. If the machine is busy, the
//! probe is slow too, so that time is not held against the manager.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::{Deployment, Etcd, Layout, ZooKeeper};
use redis::aio::MultiplexedConnection;
use redis::{FromRedisValue, RedisResult};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::history::{Event, Log, now};
use crate::{database, millis};

/// A key in the slots of each master of a cluster.
pub(super) const CLUSTER_KEYS: [&str; 3] = ["probe:{b}", "probe:{c}", "probe:{a}"];
/// The time between two writes to one server.
const INTERVAL: Duration = millis(50);
/// A server that starts or stops may never reply to a request, and yet reply to the next.
const REPLY_TIMEOUT: Duration = millis(500);

/// The servers to write to. Each has a task of its own, so that a silent one does not hide that the others are back.
#[derive(Debug)]
pub(super) struct Probe {
    targets: Vec<Target>,
    /// How many of them have to accept a write for the store to count as writable.
    quorum: usize,
}

/// One way to write to the store.
#[derive(Debug, Clone)]
enum Target {
    Redis {
        addr: SocketAddr,
        key: &'static str,
    },
    /// The master that this sentinel names.
    Sentinel(SocketAddr),
    Postgres {
        url: String,
    },
    Etcd(SocketAddr),
    ZooKeeper(SocketAddr),
}

impl Probe {
    pub(super) fn of(servers: &Deployment) -> Self {
        let addresses = servers.all().map(|server| servers.addr(server));
        let (quorum, targets) = match servers.layout() {
            Layout::Redis | Layout::Redlock => {
                let targets = addresses.map(|addr| Target::Redis { addr, key: "probe" });
                (servers.all().len() / 2 + 1, targets.collect())
            }
            // The first sentinel gets the command for a failover, so it is the first to know the new master.
            Layout::Sentinel => {
                (1, vec![Target::Sentinel(servers.sentinel_group().sentinels()[0].addr())])
            }
            // Each master, or its replica after a failover, has to accept a write.
            Layout::Cluster => {
                let nodes = addresses.zip(CLUSTER_KEYS.into_iter().cycle());
                (CLUSTER_KEYS.len(), nodes.map(|(addr, key)| Target::Redis { addr, key }).collect())
            }
            Layout::Postgres | Layout::PgBouncer => (
                1,
                addresses.map(|addr| Target::Postgres { url: servers.url_at([addr]) }).collect(),
            ),
            Layout::Etcd => (1, addresses.map(Target::Etcd).collect()),
            Layout::ZooKeeper => (1, addresses.map(Target::ZooKeeper).collect()),
        };
        Self { targets, quorum }
    }

    /// Writes until the returned tasks are dropped.
    pub(super) fn spawn(self, log: Log) -> JoinSet<()> {
        // The targets that have accepted a write since the last record.
        let shared = Arc::new((Mutex::new(BTreeSet::new()), log));
        let mut tasks = JoinSet::new();
        for (number, target) in self.targets.into_iter().enumerate() {
            let (shared, quorum) = (Arc::clone(&shared), self.quorum);
            tasks.spawn(async move {
                let mut connections = Connections::default();
                loop {
                    let sent = now();
                    if let Ok(Some(())) = timeout(REPLY_TIMEOUT, connections.write(&target)).await {
                        let (accepted, log) = &*shared;
                        let mut accepted = accepted.lock().expect("a task of the probe panicked");
                        accepted.insert(number);
                        if accepted.len() == quorum {
                            accepted.clear();
                            log.record(Event::Probed { sent });
                        }
                    }
                    sleep(INTERVAL).await;
                }
            });
        }
        tasks
    }
}

/// The idle connections of one task. A request takes its connection out, so that a failure or a timeout closes it.
#[derive(Default)]
struct Connections {
    redis: BTreeMap<SocketAddr, MultiplexedConnection>,
    postgres: Option<tokio_postgres::Client>,
}

impl Connections {
    /// Returns `Some` if the store has accepted a write.
    async fn write(&mut self, target: &Target) -> Option<()> {
        match *target {
            Target::Redis { addr, key } => self.redis(addr, &["INCR", key]).await,
            Target::Sentinel(addr) => {
                let master = self.master(addr, Deployment::SERVICE).await?;
                self.redis(master, &["INCR", "probe"]).await
            }
            Target::Postgres { ref url } => {
                let client = match self.postgres.take() {
                    Some(client) => client,
                    None => database::connect(url).await.ok()?,
                };
                // A write that needs no table.
                let write = "SELECT pg_logical_emit_message(true, 'probe', '')";
                client.batch_execute(write).await.ok()?;
                self.postgres = Some(client);
                Some(())
            }
            Target::Etcd(addr) => Etcd::accepts_a_write(addr).await.then_some(()),
            Target::ZooKeeper(addr) => ZooKeeper::accepts_a_session(addr).await.then_some(()),
        }
    }

    /// Returns the master, unless the sentinel is replacing it. The old master accepts writes during a failover, but
    /// they are thrown away. So the pause lasts until the sentinel names the promoted replica.
    async fn master(&mut self, sentinel: SocketAddr, service: &str) -> Option<SocketAddr> {
        // This describes the old master until the failover has ended.
        let state: BTreeMap<String, String> =
            self.redis(sentinel, &["SENTINEL", "MASTER", service]).await?;
        let (host, port): (String, String) =
            self.redis(sentinel, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", service]).await?;
        if state["flags"].contains("failover_in_progress") && state["port"] == port {
            return None;
        }
        format!("{host}:{port}").parse().ok()
    }

    async fn redis<T: FromRedisValue>(&mut self, addr: SocketAddr, command: &[&str]) -> Option<T> {
        let mut connection = if let Some(connection) = self.redis.remove(&addr) {
            connection
        } else {
            let client = redis::Client::open(format!("redis://{addr}")).ok()?;
            client.get_multiplexed_async_connection().await.ok()?
        };
        let reply: RedisResult<T> =
            redis::Cmd::new().arg(command).query_async(&mut connection).await;
        // An error with a code is a reply, such as the redirection by a replica.
        if reply.as_ref().err().is_none_or(|error| error.code().is_some()) {
            self.redis.insert(addr, connection);
        }
        reply.ok()
    }
}
