//! A request whose packets are lost. The kernel retransmits them, even after the socket was closed, and delivers them
//! seconds after the network has healed. By then the call has failed and its release has found nothing, so the request
//! would take a lock that has no holder.

use std::slice;
use std::time::Duration;

use futures_util::future::join_all;
use harness::{
    Cluster, Etcd, Network, Node, Postgres, Relay, Sentinels, Server, ZooKeeper, eventually,
    redlock_url,
};
use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;
use tokio::time::sleep;

use super::LIMIT;
use crate::support::{ms, unprefixed};

const KEY: &str = "{lost}orphan";
/// The hash tag puts it on the same node of a cluster.
const OTHER_KEY: &str = "{lost}other";
const TTL: Duration = ms(60_000);
/// Linux retransmits after about 3.3 and 6.6 seconds. An outage of this length ends early in that gap, so the manager
/// has reconnected long before the request would arrive.
const OUTAGE: Duration = ms(4_000);

async fn call(locks: &LockManager, key: &str) {
    locks.lock(key).ttl(TTL).wait(LIMIT).await.unwrap().release().await.unwrap();
}

/// Cuts the nodes off, and makes a call that fails because of that.
async fn fail_a_call(locks: &LockManager, nodes: &[Node]) {
    call(locks, OTHER_KEY).await;
    nodes.iter().for_each(Node::cut);
    let (failed, ()) = tokio::join!(locks.lock(KEY).ttl(TTL), sleep(OUTAGE));
    assert!(failed.unwrap_err().is_unavailable());
}

/// Returns when the manager serves calls again, and the kernel has nothing left to retransmit.
async fn heal(locks: &LockManager, nodes: &[Node]) {
    nodes.iter().for_each(Node::heal);
    call(locks, OTHER_KEY).await;
    eventually("all packets have arrived", LIMIT, async || {
        !nodes.iter().any(Node::has_packets_on_the_way)
    })
    .await;
}

/// A connection to Redis stays open until it is replaced, with the release behind the request. So the request may
/// arrive, but it must not leave its key.
async fn leaves_no_key(url: String, servers: &[Server]) {
    let nodes: Vec<_> = servers.iter().map(|server| server.node().clone()).collect();
    let locks = unprefixed().connect(url).await.unwrap();
    fail_a_call(&locks, &nodes).await;
    heal(&locks, &nodes).await;
    for server in servers {
        let mut redis = server.connection().await;
        eventually("the key is free", LIMIT / 2, async || !redis.exists(KEY).await.unwrap()).await;
    }
}

/// What makes a manager give up a silent connection.
#[derive(Debug)]
enum Reason {
    /// The network heals, and a new connection works.
    Replaced,
    /// The outage lasts for longer than the manager keeps a silent connection.
    TimedOut,
}

/// Once the manager has given a connection up, nothing more of it may arrive.
async fn sends_nothing_more(url: String, node: &Node, relay: &Relay) {
    let locks = unprefixed().connect(url).await.unwrap();
    for reason in [Reason::Replaced, Reason::TimedOut] {
        fail_a_call(&locks, slice::from_ref(node)).await;
        let before = relay.received();
        // The failed call reused the connection of the previous call, so find it by that call's key, `OTHER_KEY`.
        let has_key = |bytes: &Vec<u8>| String::from_utf8_lossy(bytes).contains(OTHER_KEY);
        let connection = before.iter().rposition(has_key).unwrap();
        match reason {
            Reason::Replaced => {
                // Keep the old connection silent until a new one works. On a slow machine, the old one could otherwise
                // recover first, and would rightly stay in use.
                node.losing_packets_from(relay.client_port(connection), async {
                    node.heal();
                    call(&locks, OTHER_KEY).await;
                })
                .await;
            }
            Reason::TimedOut => {
                eventually("the connection is given up", LIMIT, async || {
                    !node.has_packets_on_open_connections()
                })
                .await;
            }
        }
        heal(&locks, slice::from_ref(node)).await;
        // This call has no `wait`, so it fails unless the key is free. It also gives the relay time to record any late
        // bytes from the old connection, which the assertion below could otherwise miss.
        locks.lock(KEY).ttl(TTL).await.unwrap().release().await.unwrap();
        let late = relay.received()[connection].len() - before[connection].len();
        assert_eq!(late, 0, "{reason:?}: bytes have arrived on a connection that was given up");
    }

    // Unlike in the loop, the old connection may recover before a new one works. The failed call's request then arrives
    // and takes the lock. The manager must release that lock: the last call waits only for `LIMIT`, half of the ttl.
    fail_a_call(&locks, slice::from_ref(node)).await;
    heal(&locks, slice::from_ref(node)).await;
    call(&locks, KEY).await;
}

#[tokio::test]
async fn leaves_no_key_in_one_redis() {
    let network = Network::start().await;
    let server = Server::builder().node(&network.node().await).start().await;
    leaves_no_key(server.url(), &[server]).await;
}

#[tokio::test]
async fn leaves_no_key_in_redlock() {
    let network = Network::start().await;
    let node = network.node().await;
    let servers = join_all((0..3).map(|_| Server::builder().durable().node(&node).start())).await;
    leaves_no_key(redlock_url(servers.iter().map(Server::addr)), &servers).await;
}

#[tokio::test]
async fn leaves_no_key_with_sentinel() {
    let network = Network::start().await;
    let node = network.node().await;
    // On one node, the sentinels still reach the master, and begin no failover.
    let sentinels = Sentinels::start_with("lost", |server| server.node(&node)).await;
    for sentinel in sentinels.sentinels() {
        let patient = "SENTINEL SET lost down-after-milliseconds 60000";
        harness::run(&mut sentinel.connection().await, patient).await;
    }
    leaves_no_key(sentinels.url(), slice::from_ref(sentinels.master().await)).await;
}

#[tokio::test]
async fn leaves_no_key_in_a_cluster() {
    let network = Network::start().await;
    let node = network.node().await;
    let cluster =
        Cluster::start_with(|server| server.node(&node).config("cluster-node-timeout 10000")).await;
    let owner = &cluster.nodes()[cluster.owner(KEY).await];
    leaves_no_key(cluster.url(), slice::from_ref(owner)).await;
}

#[tokio::test]
async fn sends_nothing_more_to_postgres() {
    let (network, server) = (Network::start().await, Postgres::start().await);
    let node = network.node().await;
    let relay = Relay::start(&node, server.addr()).await;
    let url = format!("postgres://postgres@{}/postgres", relay.addr());
    sends_nothing_more(url, &node, &relay).await;
}

#[tokio::test]
async fn sends_nothing_more_to_etcd() {
    let (network, etcd) = (Network::start().await, Etcd::start_alone(&[]).await);
    let node = network.node().await;
    let relay = Relay::start(&node, etcd.addr(0)).await;
    sends_nothing_more(format!("etcd://{}", relay.addr()), &node, &relay).await;
}

#[tokio::test]
async fn sends_nothing_more_to_zookeeper() {
    let (network, zookeeper) = (Network::start().await, ZooKeeper::start(1).await);
    let node = network.node().await;
    let relay = Relay::start(&node, zookeeper.addr(0)).await;
    sends_nothing_more(format!("zookeeper://{}", relay.addr()), &node, &relay).await;
}
