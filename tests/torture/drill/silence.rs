//! The drills in which a server is first dead, and later silent.
//!
//! The port of a dead server refuses connections, so a manager learns of it at once. A server that was stopped with
//! `SIGSTOP` keeps its connections open, and only a timeout reveals it. That may cost one pause. `checker/silence.rs`
//! compares the pace of the calls after it with that beside the dead server.

use std::time::Duration;

use futures_util::future::join_all;
use harness::{
    Cluster, Etcd, Postgres, Sentinels, Server, ZooKeeper, eventually, redlock_url, run,
};

use super::probe::{CLUSTER_KEYS, Probe, Target};
use super::service::{Plan, Service};
use crate::database::connect;
use crate::ensemble::MEMBERS;
use crate::history::Absence::{self, Dead, Silent};

/// The limit for a failover.
const LIMIT: Duration = Duration::from_secs(60);

fn remove(server: &Server, absence: Absence) {
    match absence {
        Dead => server.kill(),
        Silent => server.pause(),
    }
}

pub(super) async fn redlock(plan: Plan) {
    let mut servers = join_all((0..MEMBERS).map(|_| Server::builder().durable().start())).await;
    let url = redlock_url(servers.iter().map(Server::addr));
    let mut service = Service::start(plan, &url, Probe::of_majority(&servers)).await;
    service.measure_without("a server", Dead, false, async { servers[0].kill() }).await;
    service.step("restart", servers[0].restart()).await;
    service.measure_without("a server", Silent, false, async { servers[0].pause() }).await;
    service.step("SIGCONT", async { servers[0].resume() }).await;
    service.stop().await;
}

pub(super) async fn sentinel(plan: Plan) {
    let mut all = Sentinels::start("drill").await;
    for sentinel in all.sentinels() {
        // With the second of the harness, a busy machine causes failovers of its own.
        let patience = "SENTINEL SET drill down-after-milliseconds 3000";
        run(&mut sentinel.connection().await, patience).await;
    }
    let probe = Target::Sentinel { addr: all.sentinels()[0].addr(), service: "drill" };
    let mut service = Service::start(plan, &all.url(), Probe::new(1, [probe])).await;
    for absence in [Dead, Silent] {
        let minority = async {
            remove(&all.sentinels()[2], absence);
            remove(&all.servers()[2], absence);
        };
        service.measure_without("a sentinel and a replica", absence, false, minority).await;
        let back = async {
            if absence == Dead {
                all.restart_sentinel(2).await;
                all.restart(2).await;
            } else {
                all.sentinels()[2].resume();
                all.servers()[2].resume();
            }
            all.wait_until_healthy().await;
        };
        service.step("return", back).await;
    }
    for absence in [Dead, Silent] {
        let port = all.master().await.port();
        let master = all.servers().iter().position(|server| server.port() == port);
        let master = master.expect("the master is one of the servers");
        let fail_over = async {
            remove(&all.servers()[master], absence);
            all.wait_until_replaced(port).await;
        };
        service.measure_without("the master", absence, true, fail_over).await;
        let back = async {
            match absence {
                Dead => all.restart(master).await,
                Silent => all.servers()[master].resume(),
            }
            all.wait_until_healthy().await;
        };
        service.step("return", back).await;
    }
    service.stop().await;
}

pub(super) async fn cluster(plan: Plan) {
    // With the second of the harness, a busy machine causes failovers of its own.
    let mut cluster = Cluster::start_with(|node| node.config("cluster-node-timeout 3000")).await;
    let mut service = Service::start(plan, &cluster.url(), Probe::of_cluster(&cluster)).await;
    for (absence, key) in [Dead, Silent].into_iter().zip(CLUSTER_KEYS) {
        let master = cluster.owner(key).await;
        let fail_over = async {
            remove(&cluster.nodes()[master], absence);
            let is_replaced = async || cluster.owner(key).await != master;
            eventually("the replica has taken over", LIMIT, is_replaced).await;
        };
        service.measure_without("a master", absence, true, fail_over).await;
        let back = async {
            match absence {
                Dead => cluster.restart(master).await,
                Silent => cluster.nodes()[master].resume(),
            }
            cluster.wait_until_healthy().await;
        };
        service.step("return", back).await;
    }
    service.stop().await;
}

/// An old primary cannot return without a new backup. So there are three servers, each of which follows the one before.
pub(super) async fn postgres(plan: Plan) {
    // Otherwise a backup would spread a checkpoint over many seconds.
    let checkpoint = async |server: &Postgres| {
        let client = connect(&server.url()).await.expect("the server accepts connections");
        client.batch_execute("CHECKPOINT").await.expect("the server writes a checkpoint");
    };
    let first = Postgres::start_with(&[Postgres::FSYNC]).await;
    checkpoint(&first).await;
    let second = first.start_standby().await;
    checkpoint(&second).await;
    let third = second.start_standby().await;
    let all = [&first, &second, &third];
    let hosts = all.map(|server| server.addr().to_string()).join(",");
    let url = format!("postgres://postgres@{hosts}/postgres?target_session_attrs=read-write");
    let probe = Probe::new(1, all.map(|server| Target::Postgres { url: server.url() }));
    let mut service = Service::start(plan, &url, probe).await;
    let fail_over = async {
        first.kill();
        second.promote().await;
    };
    service.measure_without("the primary", Dead, true, fail_over).await;
    let fail_over = async {
        second.pause();
        third.promote().await;
    };
    service.measure_without("the primary", Silent, true, fail_over).await;
    service.stop().await;
}

/// Each manager chooses its member at random, so only a silence of each in turn is sure to hit all managers.
pub(super) async fn etcd(plan: Plan) {
    // Without a pre-vote, a member of etcd 3.4 that returns begins an election.
    let mut etcd = Etcd::start_with(&[Etcd::FSYNC, "--pre-vote"]).await;
    let probe = Probe::new(1, (0..MEMBERS).map(|member| Target::Etcd(etcd.addr(member))));
    let mut service = Service::start(plan, &etcd.url(), probe).await;
    let leader = etcd.leader().await;
    let members = followers_first(leader);
    let (name, dead) = members[0];
    service.measure_without(name, Dead, false, async { etcd.kill(dead) }).await;
    service.step("restart", etcd.restart(dead)).await;
    for (name, member) in members {
        let silence = async {
            etcd.pause(member);
            etcd.leader().await;
        };
        service.measure_without(name, Silent, false, silence).await;
        service.step("SIGCONT", async { etcd.resume(member) }).await;
    }
    service.stop().await;
}

pub(super) async fn zookeeper(plan: Plan) {
    let mut zookeeper = ZooKeeper::start_with(MEMBERS, ZooKeeper::FSYNC).await;
    let probe = Probe::new(1, (0..MEMBERS).map(|server| Target::ZooKeeper(zookeeper.addr(server))));
    let mut service = Service::start(plan, &zookeeper.url(), probe).await;
    let servers = followers_first(zookeeper.leader().await);
    let (name, dead) = servers[0];
    service.measure_without(name, Dead, false, async { zookeeper.kill(dead) }).await;
    service.step("restart", zookeeper.restart(dead)).await;
    for (name, server) in servers {
        let silence = async {
            zookeeper.pause(server);
            zookeeper.leader().await;
        };
        service.measure_without(name, Silent, false, silence).await;
        service.step("SIGCONT", async { zookeeper.resume(server) }).await;
    }
    service.stop().await;
}

/// Returns the members with their names in the table. The leader comes last, so the roles stay as they are until then.
fn followers_first(leader: usize) -> [(&'static str, usize); MEMBERS] {
    let after = |offset| (leader + offset) % MEMBERS;
    [("a follower", after(1)), ("the other follower", after(2)), ("the leader", leader)]
}
