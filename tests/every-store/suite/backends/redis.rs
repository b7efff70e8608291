//! The topologies of Redis.

use std::slice;

use harness::{Deployment, Layout, Server, run_on_all};
use redis::AsyncTypedCommands as _;

use super::as_app;
use crate::relay::NO_FAILOVER;
use crate::{Backend, Restrict};

// The permissions that the last release documents, with the `+info` of the changelog. They have to suffice.
const LOCKING: &str = "~order:* ~{order:*}:queue ~{order:*}:waiting ~lock-runtime:fence:* \
    &lock-runtime:* +eval +evalsha +get +set +append +del +pexpire +pttl +exists +type +time +incr \
    +decr +zpopmin +zadd +zrem +zcard +zscore +zrank +zrange +hget +hmget +hset +hdel +publish \
    +pubsub|numsub +subscribe +ping +info";
const LISTING: &str = "+scan +getrange";
const IN_A_CLUSTER: &str = "+cluster|slots +cluster|info +asking";
const WITH_REDLOCK: &str = "+config|get +unsubscribe";
const AT_SENTINELS: &str =
    "+sentinel|get-master-addr-by-name +sentinel|master +subscribe +ping &+switch-master";

/// What records and groups need in addition.
const EXTENSION: &str =
    "~lock-runtime:done:* ~lock-runtime:value:* ~lock-runtime:members:* ~lock-runtime:limits:*";

const UNFRIENDLY: &str = "CONFIG SET timeout 2 notify-keyspace-events KEA maxmemory 1gb";

/// The application's data: the command that writes it, its key, and the other arguments.
const NEIGHBOURS: [(&str, &str, &str); 6] = [
    ("ZADD", "{order:mail}:queue", "1 welcome 2 invoice"),
    ("HSET", "{order:sms}:waiting", "alice 1"),
    ("SET", "order:app-cart", "private EX 86400"),
    ("SET", "order:app-total", "17"),
    ("HSET", "order:app-items", "book 2"),
    ("SET", "app-session", "private EX 86400"),
];

/// One server.
#[derive(Debug)]
pub struct Redis(Deployment);

/// A master with two replicas and three sentinels.
#[derive(Debug)]
pub struct Sentinel(Deployment);

/// Three masters with one replica each.
#[derive(Debug)]
pub struct Cluster(Deployment);

/// Three independent servers.
#[derive(Debug)]
pub struct Redlock(Deployment);

impl Backend for Redis {
    const SCHEME: &'static str = "redis";

    async fn start() -> Self {
        Self(Deployment::quick(Layout::Redis).start().await)
    }

    fn servers(&self) -> &Deployment {
        &self.0
    }

    async fn stored(&self) -> Vec<String> {
        keys(self.0.redis()).await
    }
}

impl Backend for Sentinel {
    const SCHEME: &'static str = "redis-sentinel";

    async fn start() -> Self {
        Self(Deployment::quick(Layout::Sentinel).failover_after(NO_FAILOVER).start().await)
    }

    fn servers(&self) -> &Deployment {
        &self.0
    }

    async fn stored(&self) -> Vec<String> {
        keys(self.0.redis()).await
    }
}

impl Restrict for Sentinel {
    const EXTENDED_USER: &'static str = "extended";

    async fn start_unfriendly() -> Self {
        let store = Self::start().await;
        make_unfriendly(store.0.redis()).await;
        store
    }

    async fn restrict(&self) -> String {
        add_user(self.0.redis(), &[LOCKING, LISTING]).await;
        add_user(self.0.sentinel_group().sentinels(), &[AT_SENTINELS]).await;
        as_app(&self.url()) + "?sentinel_username=app&sentinel_password=pw"
    }

    async fn neighbours(&self) -> Vec<String> {
        neighbours(slice::from_ref(self.0.sentinel_group().master().await)).await
    }
}

impl Backend for Cluster {
    const SCHEME: &'static str = "redis-cluster";

    async fn start() -> Self {
        Self(Deployment::quick(Layout::Cluster).failover_after(NO_FAILOVER).start().await)
    }

    fn servers(&self) -> &Deployment {
        &self.0
    }

    async fn stored(&self) -> Vec<String> {
        keys(self.0.redis()).await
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
        Self(Deployment::quick(Layout::Redlock).durable().start().await)
    }

    fn servers(&self) -> &Deployment {
        &self.0
    }

    async fn stored(&self) -> Vec<String> {
        keys(self.0.redis()).await
    }
}

/// Implements [`Restrict`] for a topology whose servers are all alike.
macro_rules! restrict {
    ($topology:ty, $extended_user:expr, $permissions:expr) => {
        impl Restrict for $topology {
            const EXTENDED_USER: &'static str = $extended_user;

            async fn start_unfriendly() -> Self {
                let store = Self::start().await;
                make_unfriendly(store.0.redis()).await;
                store
            }

            async fn restrict(&self) -> String {
                add_user(self.0.redis(), &$permissions).await;
                as_app(&self.url())
            }

            async fn neighbours(&self) -> Vec<String> {
                neighbours(self.0.redis()).await
            }
        }
    };
}

restrict!(Redis, "extended", [LOCKING, LISTING]);
restrict!(Cluster, "extended", [LOCKING, LISTING, IN_A_CLUSTER]);
restrict!(Redlock, "app", [LOCKING, LISTING, WITH_REDLOCK]);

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
