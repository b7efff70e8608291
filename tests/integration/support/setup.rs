//! A server with a manager and a connection.

use std::time::Duration;

use harness::{Proxy, Server, run, wait_until_watched};
use lock_runtime::store::StoreError;
use lock_runtime::{Builder, LockError, LockGuard, LockManager};
use redis::aio::MultiplexedConnection;
use tokio::time::timeout;

use super::ms;

/// Starts a server and returns it with a manager and a connection to inspect it. The manager has used the server, and
/// sends nothing more until the test calls it.
pub(crate) async fn setup() -> (Server, LockManager, MultiplexedConnection) {
    let server = Server::start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    warm_up(&locks).await;
    wait_until_watched(&server).await;
    let redis = server.connection().await;
    (server, locks, redis)
}

/// Like [`setup`], with a manager that has this timeout and reaches the server through a proxy.
pub(crate) async fn setup_with_proxy(
    timeout: Duration,
) -> (Server, Proxy, LockManager, MultiplexedConnection) {
    let server = Server::start().await;
    let (proxy, redis) = (Proxy::start(server.addr()), server.connection().await);
    let locks = connect_with_timeout(&proxy.url(), timeout).await;
    wait_until_watched(&server).await;
    (server, proxy, locks, redis)
}

/// Takes and releases a lock, so that the server knows the scripts of both.
pub(crate) async fn warm_up(locks: &LockManager) {
    locks.lock("warm").fenced().await.unwrap().release().await.unwrap();
}

/// Returns a manager with this timeout that has used its server.
pub(crate) async fn connect_with_timeout(url: &str, timeout: Duration) -> LockManager {
    let locks = unprefixed().timeout(timeout).connect(url).await.unwrap();
    warm_up(&locks).await;
    locks
}

/// Acquires a lock after its master has failed. An election without a winner is repeated after seconds, which can
/// take longer than the outage that one request tolerates.
pub(crate) async fn acquire_after_failover(
    locks: &LockManager,
    key: &str,
    ttl: Duration,
) -> LockGuard {
    let granted = async {
        loop {
            match locks.lock(key).fenced().ttl(ttl).wait(ms(20_000)).await {
                Ok(guard) => return guard,
                Err(error) => assert!(error.is_unavailable(), "{error}"),
            }
        }
    };
    timeout(ms(30_000), granted).await.expect("the lock is available again")
}

/// Returns whether an error is permanent, so that neither a call with `wait` nor `lockctl` tries again.
pub(crate) fn is_refused(error: &LockError) -> bool {
    matches!(error, LockError::Unavailable { source: StoreError::Refused(_), .. })
}

/// Lists the connections of the server, except `redis` itself and those of command logs.
pub(crate) async fn clients(redis: &mut MultiplexedConnection) -> Vec<String> {
    let list: String = redis::cmd("CLIENT").arg("LIST").query_async(redis).await.unwrap();
    let others = list.lines().filter(|c| !c.contains("cmd=client|list") && !c.contains("flags=O"));
    others.map(str::to_owned).collect()
}

/// Returns the permissions for plain locks, from the `ACL SETUSER` command in the guide.
pub(crate) fn plain_permissions() -> String {
    permissions_of_prefix().replace("lock:*", "order:*")
}

/// Returns the permissions in the guide for plain locks, which are written for the prefix `lock:`.
pub(crate) fn permissions_of_prefix() -> String {
    let guide = include_str!("../../../docs/reference/redis.md");
    let (_, rest) = guide.split_once("ACL SETUSER app on '>secret'").expect("the guide has it");
    let (permissions, _) = rest.split_once("```").expect("the block ends");
    // Removes what is there only for the shell.
    permissions.replace(['\'', '\\'], "").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the permissions in the guide after `what`.
pub(crate) fn permissions(what: &str) -> String {
    let guide = include_str!("../../../docs/reference/redis.md");
    let (_, rest) = guide.split_once(what).expect("the guide contains the text");
    let permissions = rest.split('`').nth(1).expect("permissions follow");
    permissions.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Connects as a user with the guide's permissions for plain locks, and `further` ones.
pub(crate) async fn connect_restricted(server: &Server, further: &str) -> LockManager {
    let plain = plain_permissions();
    let user = format!("ACL SETUSER app reset on >secret resetchannels {plain} {further}");
    run(&mut server.connection().await, user.trim_end()).await;
    unprefixed().connect(server.url_as("app", "secret")).await.unwrap()
}

/// Returns a builder whose timeout is long enough for a busy server.
pub(crate) fn patient() -> Builder {
    unprefixed().timeout(Duration::from_secs(5))
}

/// Connects a [`patient`] manager.
pub(crate) async fn connect(url: impl AsRef<str>) -> LockManager {
    patient().connect(url.as_ref()).await.unwrap()
}

/// Connects a [`patient`] manager, and lets the server learn its scripts.
pub(crate) async fn warmed(url: impl AsRef<str>) -> LockManager {
    let locks = connect(url).await;
    warm_up(&locks).await;
    locks
}

/// Returns a builder that has made the choices which Redis demands, and neither changes a key nor waits for a replica.
pub(crate) fn unprefixed() -> Builder {
    LockManager::builder().key_prefix("").allow_no_persistence(true).replicas(0)
}
