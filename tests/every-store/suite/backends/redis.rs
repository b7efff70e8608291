//! The topologies of Redis.

use std::slice;

use harness::{Proxy, Sentinels, Server, eventually, redlock_url, run};
use redis::AsyncTypedCommands as _;

use super::as_app;
use crate::{Backend, Relay, Restrict, SOON};

// The permissions that the last release documents. They have to suffice, so nothing is added here.
const LOCKING: &str = "~order:* ~{order:*}:queue ~{order:*}:waiting ~lock-runtime:fence:* \
    &lock-runtime:* +eval +evalsha +get +set +append +del +pexpire +pttl +exists +type +time +incr \
    +decr +zpopmin +zadd +zrem +zcard +zscore +zrank +zrange +hget +hmget +hset +hdel +publish \
    +pubsub|numsub +subscribe +ping";
const LISTING: &str = "+scan +getrange";
const IN_A_CLUSTER: &str = "+cluster|slots +cluster|info +asking";
const WITH_REDLOCK: &str = "+info +config|get +unsubscribe";
const AT_SENTINELS: &str =
    "+sentinel|get-master-addr-by-name +sentinel|master +subscribe +ping &+switch-master";

/// What records and groups need in addition.
const EXTENSION: &str =
    "~lock-runtime:done:* ~lock-runtime:value:* ~lock-runtime:members:* ~lock-runtime:limits:*";

const UNFRIENDLY: &str =
    "CONFIG SET timeout 2 notify-keyspace-events KEA maxmemory 1gb maxmemory-policy allkeys-lru";

/// The application's data: the command that writes it, its key, and the other arguments.
const NEIGHBOURS: [(&str, &str, &str); 6] = [
    ("ZADD", "{order:mail}:queue", "1 welcome 2 invoice"),
    ("HSET", "{order:sms}:waiting", "alice 1"),
    ("SET", "order:app-cart", "private EX 86400"),
    ("SET", "order:app-total", "17"),
    ("HSET", "order:app-items", "book 2"),
    ("SET", "app-session", "private EX 86400"),
];

/// No test of the suite wants a failover, and a busy machine can keep a node silent for a second.
const NO_FAILOVER: &str = "CONFIG SET cluster-node-timeout 30000";

const SERVICE: &str = "orders";

/// One server.
#[derive(Debug)]
pub struct Redis(Server);

/// A master with two replicas and three sentinels.
#[derive(Debug)]
pub struct Sentinel(Sentinels);

/// Three masters with one replica each.
#[derive(Debug)]
pub struct Cluster(harness::Cluster);

/// Three independent servers.
#[derive(Debug)]
pub struct Redlock([Server; 3]);

impl Backend for Redis {
    const SCHEME: &'static str = "redis";

    async fn start() -> Self {
        Self(Server::start().await)
    }

    fn url(&self) -> String {
        self.0.url()
    }

    async fn stored(&self) -> Vec<String> {
        keys(slice::from_ref(&self.0)).await
    }

    fn set_paused(&self, is_paused: bool) {
        pause_or_resume(is_paused)(&self.0);
    }
}

impl Backend for Sentinel {
    const SCHEME: &'static str = "redis-sentinel";

    async fn start() -> Self {
        let group = Sentinels::start(SERVICE).await;
        // No test of the suite wants a failover, and a flood can keep the master silent for a second on a busy machine.
        let patient = format!("SENTINEL SET {SERVICE} down-after-milliseconds 30000");
        run_on_all(group.sentinels(), &patient).await;
        Self(group)
    }

    fn url(&self) -> String {
        self.0.url()
    }

    async fn stored(&self) -> Vec<String> {
        keys(self.0.servers()).await
    }

    /// Starts other sentinels, because they name the address of the master's proxy to all clients.
    async fn relay(&self) -> Relay {
        let group = Sentinels::start(SERVICE).await;
        let master = Proxy::start(group.master().await.addr());
        let (host, port) = (master.addr().ip(), master.addr().port());
        run_on_all(group.sentinels(), &format!("SENTINEL REMOVE {SERVICE}")).await;
        run_on_all(group.sentinels(), &format!("SENTINEL MONITOR {SERVICE} {host} {port} 2")).await;
        Relay::start(&group.url()).with_proxies([master]).with_servers(group)
    }

    fn set_paused(&self, is_paused: bool) {
        self.0.servers().iter().chain(self.0.sentinels()).for_each(pause_or_resume(is_paused));
    }
}

impl Restrict for Sentinel {
    const EXTENDED_USER: &'static str = "extended";

    async fn start_unfriendly() -> Self {
        let store = Self::start().await;
        make_unfriendly(store.0.servers()).await;
        store
    }

    async fn restrict(&self) -> String {
        add_user(self.0.servers(), &[LOCKING, LISTING]).await;
        add_user(self.0.sentinels(), &[AT_SENTINELS]).await;
        as_app(&self.url()) + "?sentinel_username=app&sentinel_password=pw"
    }

    async fn neighbours(&self) -> Vec<String> {
        neighbours(slice::from_ref(self.0.master().await)).await
    }
}

impl Backend for Cluster {
    const SCHEME: &'static str = "redis-cluster";

    async fn start() -> Self {
        let cluster = harness::Cluster::start().await;
        run_on_all(cluster.nodes(), NO_FAILOVER).await;
        Self(cluster)
    }

    fn url(&self) -> String {
        self.0.url()
    }

    async fn stored(&self) -> Vec<String> {
        keys(self.0.nodes()).await
    }

    /// Starts another cluster, because nodes announce the addresses of their proxies to all clients.
    async fn relay(&self) -> Relay {
        let cluster = harness::Cluster::start().await;
        let relay = Relay::start(&cluster.url());
        for (master, proxy) in relay.proxies().enumerate() {
            let port = proxy.addr().port();
            cluster.run(master, &format!("CONFIG SET cluster-announce-port {port}")).await;
        }
        for node in 0..cluster.nodes().len() {
            eventually("the node knows the proxies", SOON, async || {
                let known: String = cluster.query(node, "CLUSTER NODES").await;
                relay.proxies().all(|proxy| known.contains(&format!("{}@", proxy.addr())))
            })
            .await;
        }
        // Only now, because the nodes then spread news more slowly.
        run_on_all(cluster.nodes(), NO_FAILOVER).await;
        relay.with_servers(cluster)
    }

    fn set_paused(&self, is_paused: bool) {
        self.0.nodes().iter().for_each(pause_or_resume(is_paused));
    }
}

impl Backend for Redlock {
    const SCHEME: &'static str = "redlock";
    const EXCEPTIONS: &'static [(&'static str, &'static str)] = &[
        ("serves_waiters_alike", "waiters are served in no particular order"),
        ("serves_waiters_in_order", "waiters are served in no particular order"),
        ("skips_a_queue_of_waiters_that_hang", "there is no queue"),
        // The test `notifies_waiters_of_a_release` of `integration` checks how soon its waiters try again.
        ("hands_over_without_polling", "there is no queue"),
        (
            "hands_over_a_kept_lock_by_force",
            "after `force_release` during `min_hold`, any caller may get the lock",
        ),
    ];
    const REFUSED: &'static [&'static str] = &["once", "permits", "shared"];

    async fn start() -> Self {
        let start = || Server::builder().durable().start();
        Self([start().await, start().await, start().await])
    }

    fn url(&self) -> String {
        redlock_url(self.0.iter().map(Server::addr))
    }

    async fn stored(&self) -> Vec<String> {
        keys(&self.0).await
    }

    fn set_paused(&self, is_paused: bool) {
        self.0.iter().for_each(pause_or_resume(is_paused));
    }
}

/// Implements [`Restrict`] for a topology whose servers are all alike.
macro_rules! restrict {
    ($topology:ty, $servers:expr, $extended_user:expr, $permissions:expr) => {
        impl Restrict for $topology {
            const EXTENDED_USER: &'static str = $extended_user;

            async fn start_unfriendly() -> Self {
                let store = Self::start().await;
                make_unfriendly($servers(&store.0)).await;
                store
            }

            async fn restrict(&self) -> String {
                add_user($servers(&self.0), &$permissions).await;
                as_app(&self.url())
            }

            async fn neighbours(&self) -> Vec<String> {
                neighbours($servers(&self.0)).await
            }
        }
    };
}

restrict!(Redis, slice::from_ref, "extended", [LOCKING, LISTING]);
restrict!(Cluster, harness::Cluster::nodes, "extended", [LOCKING, LISTING, IN_A_CLUSTER]);
restrict!(Redlock, <[Server; 3]>::as_slice, "app", [LOCKING, LISTING, WITH_REDLOCK]);

fn pause_or_resume(is_paused: bool) -> fn(&Server) {
    if is_paused { Server::pause } else { Server::resume }
}

async fn run_on_all(servers: &[Server], command: &str) {
    for server in servers {
        run(&mut server.connection().await, command).await;
    }
}

async fn add_user(servers: &[Server], permissions: &[&str]) {
    let permissions = permissions.join(" ");
    for user in ["app", &format!("extended {EXTENSION}")] {
        let command = format!("ACL SETUSER {user} on >pw resetchannels -@all {permissions}");
        run_on_all(servers, &command).await;
    }
}

async fn keys(servers: &[Server]) -> Vec<String> {
    let mut keys = Vec::new();
    for server in servers {
        keys.extend(server.connection().await.keys("*").await.unwrap());
    }
    keys
}

/// Changes the settings, and writes the application's data to each server that accepts it.
async fn make_unfriendly(servers: &[Server]) {
    run_on_all(servers, UNFRIENDLY).await;
    for (name, key, arguments) in NEIGHBOURS {
        let mut write = redis::cmd(name);
        write.arg(key).arg(arguments.split(' ').collect::<Vec<_>>());
        let mut is_written = false;
        for server in servers {
            is_written |= write.exec_async(&mut server.connection().await).await.is_ok();
        }
        assert!(is_written, "no server accepts {key}");
    }
}

/// Returns the content and the expiry of the application's keys, from each server that serves them.
async fn neighbours(servers: &[Server]) -> Vec<String> {
    let mut found = Vec::new();
    for server in servers {
        let mut connection = server.connection().await;
        for (_, key, _) in NEIGHBOURS {
            let mut read = redis::pipe();
            read.cmd("DUMP").arg(key).cmd("PEXPIRETIME").arg(key);
            if let Ok((dump, expiry)) = read.query_async::<(Vec<u8>, i64)>(&mut connection).await {
                found.push(format!("{key} until {expiry}: {}", dump.escape_ascii()));
            }
        }
    }
    found.sort();
    found
}
