//! Injects the faults of every topology but a single Redis, and heals them.
//!
//! The faults are named after Redis. A store that lacks one gets a substitute: closed connections or an immediate
//! restart in PostgreSQL, and an immediate restart in etcd and ZooKeeper. These three keep their data over a restart.

use std::time::Duration;

use futures_util::future::join_all;
use harness::{Cluster, Deployment, Layout, Server, eventually, run_on_all};
use tokio::time::sleep;

use crate::database::execute;
use crate::faults::GroupFault;
use crate::observer::{is_eligible, uptime};
use crate::{KEYS, name};

/// Limit of a failover, and of the time until Redlock servers are eligible.
const LIMIT: Duration = Duration::from_secs(30);

impl GroupFault {
    /// Injects the fault, and waits until all servers are healthy again. `selector` chooses the servers that it hits.
    pub(crate) async fn inject(self, servers: &mut Deployment, selector: usize) {
        let targets = targets(servers, selector).await;
        match servers.layout() {
            Layout::Postgres => self.inject_into_postgres(servers).await,
            Layout::Etcd | Layout::ZooKeeper => self.inject_into_member(servers, targets[0]).await,
            _ => self.inject_into_redis(servers, selector, &targets).await,
        }
        wait_until_healthy(servers).await;
    }

    async fn inject_into_postgres(self, servers: &mut Deployment) {
        match self {
            Self::Stop(duration) | Self::Pause(duration) => stall(servers, &[0], duration).await,
            Self::Kill(_) | Self::FailOver | Self::MoveSlot(_) => servers.restart(0).await,
            Self::Disconnect(_) | Self::ForgetScripts => {
                let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                           WHERE application_name LIKE 'lock-runtime:%'";
                execute(&servers.url(), end).await;
            }
        }
    }

    async fn inject_into_member(self, servers: &mut Deployment, member: usize) {
        match self {
            Self::Stop(duration) | Self::Pause(duration) => {
                stall(servers, &[member], duration).await;
            }
            Self::Kill(duration) => {
                servers.kill(member);
                sleep(duration).await;
                servers.restart(member).await;
            }
            _ => servers.restart(member).await,
        }
    }

    async fn inject_into_redis(self, servers: &mut Deployment, selector: usize, targets: &[usize]) {
        match (self, servers.layout()) {
            (Self::Stop(duration), _) => stall(servers, targets, duration).await,
            (Self::Kill(duration), layout) => {
                for &target in targets {
                    servers.kill(target);
                }
                wait_for_failover(servers, selector, targets[0]).await;
                sleep(duration).await;
                for &target in targets {
                    servers.restart(target).await;
                }
                if layout == Layout::Redlock {
                    // Restart the next two as well, so that four of five have lost their votes within one lease.
                    for target in targets {
                        servers.restart((target + 2) % servers.all().len()).await;
                    }
                }
            }
            (Self::Pause(duration), _) => {
                let pause = format!("CLIENT PAUSE {}", duration.as_millis());
                run_on_all(targets.iter().map(|&target| &servers.redis()[target]), &pause).await;
                sleep(duration).await;
            }
            (Self::FailOver, Layout::Sentinel) => servers.sentinel_group().fail_over().await,
            (Self::FailOver, Layout::Cluster) => {
                // The nodes `n` and `n + 3` are a pair, whichever of them is the master now.
                let nodes = servers.all().len();
                servers.cluster().fail_over((targets[0] + nodes / 2) % nodes, "").await;
            }
            (Self::MoveSlot(duration), Layout::Cluster) => {
                move_slot(servers.cluster(), selector, duration).await;
            }
            (Self::FailOver | Self::MoveSlot(_), _) => {} // the schedule has none for this layout
            (Self::Disconnect(of_type), _) => {
                run_on_all(servers.redis(), &format!("CLIENT KILL TYPE {of_type}")).await;
            }
            (Self::ForgetScripts, _) => run_on_all(servers.redis(), "SCRIPT FLUSH").await,
        }
    }
}

/// Returns the servers that a fault hits.
async fn targets(servers: &Deployment, selector: usize) -> Vec<usize> {
    let size = servers.all().len();
    match servers.layout() {
        Layout::Cluster => vec![servers.cluster().owner(&name(selector % KEYS)).await],
        Layout::Redlock => vec![selector % size, (selector + 1) % size],
        // The leader or a follower.
        Layout::Etcd | Layout::ZooKeeper => vec![(servers.leader().await + selector % 2) % size],
        _ => vec![servers.leader().await],
    }
}

/// Stops the processes of some servers for a while.
pub(crate) async fn stall(servers: &Deployment, targets: &[usize], duration: Duration) {
    for &target in targets {
        servers.pause(target);
    }
    sleep(duration).await;
    for &target in targets {
        servers.resume(target);
    }
}

/// Waits until another server has replaced a killed master.
async fn wait_for_failover(servers: &Deployment, selector: usize, killed: usize) {
    match servers.layout() {
        Layout::Sentinel => {
            servers.sentinel_group().wait_until_replaced(servers.addr(killed).port()).await;
        }
        Layout::Cluster => {
            let is_replaced = async || targets(servers, selector).await != [killed];
            eventually("another master owns the slot", LIMIT, is_replaced).await;
        }
        _ => {}
    }
}

/// Waits until all servers are healthy. Those of Redlock also have to be old enough to vote.
pub(crate) async fn wait_until_healthy(servers: &Deployment) {
    servers.wait_until_healthy().await;
    if servers.layout() == Layout::Redlock {
        eventually("all servers are eligible", LIMIT, async || {
            join_all(servers.redis().iter().map(uptime_of)).await.into_iter().all(is_eligible)
        })
        .await;
    }
}

async fn uptime_of(server: &Server) -> Duration {
    let mut redis = server.connection().await;
    let info = redis::cmd("INFO").arg("server").query_async::<String>(&mut redis).await;
    uptime(&info.expect("the server did not reply to INFO"))
}

/// Moves the slot of a lock to another master, pausing while it is in migration.
async fn move_slot(cluster: &Cluster, selector: usize, duration: Duration) {
    let key = name(selector % KEYS);
    let from = cluster.owner(&key).await;
    let mut masters = Vec::new();
    for node in (0..cluster.nodes().len()).filter(|&node| node != from) {
        let role: String = cluster.query(node, "INFO replication").await;
        if role.contains("role:master") {
            masters.push(node);
        }
    }
    let to = masters[selector % masters.len()];
    cluster.begin_move(&key, from, to).await;
    sleep(duration).await;
    cluster.move_keys(&key, from, to).await;
    cluster.end_move(&key, from, to).await;
}
