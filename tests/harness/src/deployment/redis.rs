//! Starts the servers of the Redis layouts.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;

use super::{Deployment, DeploymentBuilder, Processes};
use crate::eventually::SERVER_LIMIT;
use crate::{Cluster, Disk, Proxy, Sentinels, Server, ServerBuilder, eventually, run_on_all};

const SERVICE: &str = Deployment::SERVICE;

/// Managers log in as `app`. The harness and the other servers use the default user.
pub(super) const PRODUCTION: &[&str] =
    &["user app on >pw ~* &* +@all", "save 3600 1 300 100 60 10000", "repl-ping-replica-period 10"];

pub(super) async fn start_independent(options: &DeploymentBuilder, disks: &[Disk]) -> Vec<Server> {
    let configure = configure_in_turn(options, disks);
    let start = |_| {
        let server = configure(Server::builder());
        if options.is_durable { server.durable().start() } else { server.start() }
    };
    join_all((0..options.size).map(start)).await
}

pub(super) async fn start_sentinels(options: &DeploymentBuilder, disks: &[Disk]) -> Sentinels {
    let group = Sentinels::start_with(SERVICE, configure_in_turn(options, disks)).await;
    if options.is_production {
        let default = format!("SENTINEL SET {SERVICE} failover-timeout 180000");
        run_on_all(group.sentinels(), &default).await;
    }
    group
}

pub(super) async fn start_cluster(options: &DeploymentBuilder, disks: &[Disk]) -> Cluster {
    Cluster::start_with(configure_in_turn(options, disks)).await
}

/// Returns a function that gives each server the settings and the next disk. Sentinels start last, and get neither.
fn configure_in_turn(
    options: &DeploymentBuilder,
    disks: &[Disk],
) -> impl Fn(ServerBuilder) -> ServerBuilder {
    let numbers = RefCell::new(0..options.size);
    move |server| {
        let Some(number) = numbers.borrow_mut().next() else { return server };
        let server = server.config(&options.settings.join("\n"));
        match disks.get(number) {
            Some(disk) => server.disk(disk),
            None => server,
        }
    }
}

/// Makes sentinels and clusters name the proxies. Otherwise, clients would learn the real addresses from them.
pub(super) async fn announce_proxies(servers: &Deployment) {
    match &servers.processes {
        Processes::Sentinels(group) => monitor_through(group, &servers.proxies[0]).await,
        Processes::Cluster(cluster) => announce_ports(cluster, &servers.proxies).await,
        _ => {}
    }
}

/// Makes the sentinels and the replicas reach the master through its proxy. The sentinels' times return to the
/// defaults of Redis.
async fn monitor_through(group: &Sentinels, proxy: &Proxy) {
    let master = format!("{} {}", proxy.addr().ip(), proxy.addr().port());
    run_on_all(group.sentinels(), &format!("SENTINEL REMOVE {SERVICE}")).await;
    run_on_all(group.sentinels(), &format!("SENTINEL MONITOR {SERVICE} {master} 2")).await;
    let replicas = &group.servers()[1..];
    run_on_all(replicas, &format!("REPLICAOF {master}")).await;
    group.servers()[0].wait_for_replicas(replicas.len()).await;
}

async fn announce_ports(cluster: &Cluster, proxies: &[Proxy]) {
    for (node, proxy) in proxies.iter().enumerate() {
        let port = proxy.addr().port();
        cluster.run(node, &format!("CONFIG SET cluster-announce-port {port}")).await;
    }
    for node in 0..proxies.len() {
        eventually("the node knows the proxies", SERVER_LIMIT, async || {
            let known: String = cluster.query(node, "CLUSTER NODES").await;
            proxies.iter().all(|proxy| known.contains(&format!("{}@", proxy.addr())))
        })
        .await;
    }
    cluster.wait_until_healthy().await;
}

pub(super) async fn delay_failovers(servers: &Deployment, silence: Duration) {
    let millis = silence.as_millis();
    if let Processes::Sentinels(group) = &servers.processes {
        let command = format!("SENTINEL SET {SERVICE} down-after-milliseconds {millis}");
        run_on_all(group.sentinels(), &command).await;
    } else {
        let command = format!("CONFIG SET cluster-node-timeout {millis}");
        run_on_all(servers.cluster().nodes(), &command).await;
        // Otherwise a restarted node would return to the quick default.
        run_on_all(servers.cluster().nodes(), "CONFIG REWRITE").await;
    }
}
