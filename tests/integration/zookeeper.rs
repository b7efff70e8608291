//! Locks in ZooKeeper: other libraries, operators and broken servers.

mod look_ups;
mod nodes;
mod permissions;
mod relay;
mod replies;
mod requests;
mod sessions;

use self::relay::Relay;
use harness::{Proxy, ZooKeeper};
use lock_runtime::{LockManager, LossCause};
use tokio::time::{sleep, timeout};
use zookeeper_client::{Acls, Client, CreateMode, LockPrefix};

use crate::support::{
    LONG_TTL, PATIENCE, RENEWED_TTL, assert_fails, connect, ms, succeed_holder, take_turn,
    wait_until,
};

const DIRECTORY: &str = "/lock-runtime/k";

async fn setup() -> (ZooKeeper, LockManager, Client) {
    let zookeeper = ZooKeeper::start(1).await;
    let locks = connect(zookeeper.url()).await;
    let client = client(&zookeeper).await;
    (zookeeper, locks, client)
}

/// Returns a manager that reaches its server through a relay and then a proxy, and waits for what they hold back.
async fn setup_with_relay() -> (ZooKeeper, Proxy, Relay, LockManager) {
    let zookeeper = ZooKeeper::start(1).await;
    let proxy = Proxy::start(zookeeper.addr(0));
    let relay = Relay::start(proxy.addr()).await;
    let locks = LockManager::builder().timeout(PATIENCE).connect(relay.url()).await.unwrap();
    (zookeeper, proxy, relay, locks)
}

async fn client(zookeeper: &ZooKeeper) -> Client {
    Client::connect(zookeeper.url().trim_start_matches("zookeeper://")).await.unwrap()
}

/// Returns the names of the nodes of the lock `k`.
async fn nodes(client: &Client) -> Vec<String> {
    client.list_children(DIRECTORY).await.unwrap_or_default()
}

#[tokio::test]
async fn excludes_the_locks_of_curator() {
    let (_zookeeper, locks, client) = setup().await;
    let acls = Acls::anyone_all();
    let prefix = LockPrefix::new_curator(DIRECTORY, "lock-").unwrap();
    let guard = locks.lock("k").await.unwrap();
    let next = async {
        wait_until("the other library waits", async || nodes(&client).await.len() == 2).await;
        let next = tokio::spawn(locks.lock("k").wait(PATIENCE).into_future());
        wait_until("a request waits", async || nodes(&client).await.len() == 3).await;
        guard.release().await.unwrap();
        [next]
    };
    let (other, [next]) = tokio::join!(client.lock(prefix, b"", acls), next);
    assert!(!next.is_finished(), "two hold the lock");
    assert!(locks.lock("k").await.unwrap_err().is_busy());
    drop(other.unwrap());
    next.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn loses_a_lock_whose_node_is_deleted() {
    let (_zookeeper, locks, client) = setup().await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    let node = nodes(&client).await.remove(0);
    client.delete(&format!("{DIRECTORY}/{node}"), None).await.unwrap();
    assert_eq!(guard.lost().await, LossCause::Taken);
    take_turn(locks.lock("k")).await;
}

#[tokio::test]
async fn loses_a_lock_at_once_when_its_session_is_closed() {
    let zookeeper = ZooKeeper::start(1).await;
    let proxy = Proxy::start(zookeeper.addr(0));
    let locks = connect(format!("zookeeper://{}", proxy.addr())).await;
    let client = client(&zookeeper).await;
    let guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    let node = format!("{DIRECTORY}/{}", nodes(&client).await.remove(0));
    let session = client.check_stat(&node).await.unwrap().unwrap().ephemeral_owner;
    // Otherwise, the manager may take its session back again and again, until a routine renewal shows the loss.
    proxy.refuse();
    zookeeper.close_session(session).await;
    proxy.accept();
    // The next renewal would show the loss only after two minutes.
    assert_eq!(timeout(PATIENCE / 2, guard.lost()).await.unwrap(), LossCause::Taken);
    take_turn(locks.lock("k").ttl(LONG_TTL)).await;
}

#[tokio::test]
async fn holder_stops_when_its_server_has_no_leader() {
    let mut zookeeper = ZooKeeper::start(3).await;
    let leader = zookeeper.leader().await;
    let (own, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let locks = LockManager::connect(zookeeper.url_of([own])).await.unwrap();
    let guard = locks.lock("k").ttl(ms(3_000)).await.unwrap();
    zookeeper.kill(leader);
    zookeeper.kill(other);
    assert_eq!(guard.lost().await, LossCause::Expired);
    assert!(locks.lock("k").await.unwrap_err().is_unavailable());
    zookeeper.restart(leader).await;
    let free = async || match locks.lock("k").await {
        Ok(guard) => guard.release().await.is_ok(),
        Err(_) => false,
    };
    wait_until("the lock is free", free).await;
}

#[tokio::test]
async fn leaves_no_node_of_a_call_dropped_while_the_server_stands_still() {
    let (zookeeper, locks, client) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let waiting = tokio::spawn(locks.lock("k").wait(PATIENCE).into_future());
    wait_until("it waits", async || nodes(&client).await.len() == 2).await;
    zookeeper.pause(0);
    waiting.abort();
    assert!(waiting.await.unwrap_err().is_cancelled());
    sleep(ms(500)).await;
    zookeeper.resume(0);
    wait_until("its node is deleted", async || nodes(&client).await.len() == 1).await;
    guard.release().await.unwrap();
    wait_until("the lock is free", async || nodes(&client).await.is_empty()).await;
}

#[tokio::test]
async fn rejects_a_ttl_longer_than_any_session() {
    let zookeeper = ZooKeeper::start_with(1, "maxSessionTimeout=120000").await;
    let locks = connect(zookeeper.url()).await;
    assert_fails(
        locks.lock("k").ttl(ms(300_000)).await,
        "last 120s at most; raise its `maxSessionTimeout`",
    );
    take_turn(locks.lock("k")).await;
}

#[tokio::test]
async fn holder_keeps_its_lock_over_the_death_of_a_leader() {
    let zookeeper = ZooKeeper::start(3).await;
    let locks = LockManager::connect(zookeeper.url()).await.unwrap();
    let others = connect(zookeeper.url()).await;
    let guard = locks.lock("k").await.unwrap();
    zookeeper.kill(zookeeper.leader().await);
    guard.run(sleep(ms(5_000))).await.unwrap();
    zookeeper.leader().await;
    assert!(others.lock("k").wait(ms(500)).await.unwrap_err().is_busy());
    guard.release().await.unwrap();
    take_turn(others.lock("k").wait(PATIENCE)).await;
}

/// The holder reaches only one server, which is paused.
#[tokio::test]
async fn holder_stops_before_the_next_one_when_its_server_stands_still() {
    let zookeeper = ZooKeeper::start(3).await;
    for is_leader in [false, true] {
        let leader = zookeeper.leader().await;
        let own = if is_leader { leader } else { (leader + 1) % 3 };
        let locks = connect(zookeeper.url_of([own])).await;
        let rest = (0..3).filter(|server| *server != own);
        let others = connect(zookeeper.url_of(rest)).await;
        let guard = locks.lock("k").ttl(ms(3_000)).await.unwrap();
        zookeeper.pause(own);
        let next = succeed_holder(&guard, others.lock("k")).await;
        zookeeper.resume(own);
        assert!(guard.release().await.unwrap_err().is_lost());
        next.release().await.unwrap();
    }
}

/// The names in the store are part of what the guide describes.
#[tokio::test]
async fn transaction_relies_on_a_lease() {
    let (_zookeeper, locks, client) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let token = guard.lease().token().unwrap().to_string();
    let prefix = format!("_c_{token}-lock-");
    let node = nodes(&client).await.into_iter().find(|name| name.starts_with(&prefix)).unwrap();
    let write = async |path: &str| {
        let mut transaction =
            client.new_check_writer(&format!("{DIRECTORY}/{node}"), None).unwrap();
        let persistent = CreateMode::Persistent.with_acls(Acls::anyone_all());
        transaction.add_create(path, b"", &persistent).unwrap();
        transaction.commit().await
    };
    write("/paid").await.expect("the holder may write");
    locks.force_release("k", &token).await.unwrap();
    write("/late").await.expect_err("a late holder may write");
}
