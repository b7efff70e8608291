//! Looking at locks that change meanwhile, and many look-ups at once.

use std::mem;
use std::pin::pin;

use futures_util::future::try_join_all;
use harness::{Mode, ZooKeeper};
use lock_runtime::{LockError, LockManager};
use tokio::time::timeout;
use zookeeper_client::{Acls, Client, CreateMode};

use super::relay::Relay;
use super::{client, setup_with_relay};
use crate::support::{PATIENCE, connect, ms};

/// Shows a manager locks that are never free, but whose holders have all changed by the time that a list arrives.
struct BusyLocks {
    _zookeeper: ZooKeeper,
    relay: Relay,
    holders: Client,
    token: String,
}

impl BusyLocks {
    async fn start() -> (Self, LockManager) {
        let zookeeper = ZooKeeper::start(1).await;
        let relay = Relay::start(zookeeper.addr(0)).await;
        let locks = LockManager::builder().timeout(PATIENCE).connect(relay.url()).await.unwrap();
        let guard = locks.lock("provides a token").await.unwrap();
        let token = guard.lease().token().unwrap().to_string();
        guard.release().await.unwrap();
        let holders = client(&zookeeper).await;
        (Self { _zookeeper: zookeeper, relay, holders, token }, locks)
    }

    /// Runs a call while ten nodes with this limit in their names are replaced after each list.
    async fn during<T>(&self, key: &str, limit: &str, call: impl Future<Output = T>) -> T {
        let mode = |mode: CreateMode| mode.with_acls(Acls::anyone_all());
        let directory = format!("/lock-runtime/{key}");
        self.holders.mkdir(&directory, &mode(CreateMode::Persistent)).await.unwrap();
        let prefix = format!("{directory}/_c_{}{limit}-lock-", self.token);
        let create = async || {
            let sequential = mode(CreateMode::EphemeralSequential);
            let created = (0..10).map(|_| self.holders.create(&prefix, b"30000", &sequential));
            try_join_all(created).await.unwrap()
        };
        let delete = async |nodes: Vec<_>| {
            for (_, number) in nodes {
                self.holders.delete(&format!("{prefix}{number}"), None).await.unwrap();
            }
        };
        let mut nodes = create().await;
        let mut lists = self.relay.intercept("getChildren", &directory);
        let mut call = pin!(call);
        let output = loop {
            let list = tokio::select! {
                output = &mut call => break output,
                list = lists.recv() => list.unwrap(),
            };
            delete(mem::replace(&mut nodes, create().await)).await;
            list.deliver();
        };
        delete(nodes).await;
        output
    }
}

const LIMITS: [&str; 3] = ["", "-permits10", "-shared"];

#[tokio::test]
async fn reports_a_busy_lock_with_few_requests() {
    let (busy, locks) = BusyLocks::start().await;
    for (limit, permits) in LIMITS.into_iter().zip([1, 10, 1]) {
        let key = format!("{permits}{limit}-k");
        // A second call finds the lock known as busy, and takes another path.
        for _ in 0..2 {
            let before = busy.relay.of(&key).len();
            let call = locks.lock(key.clone()).permits(permits).into_future();
            let error = busy.during(&key, limit, call).await.unwrap_err();
            let requests = busy.relay.of(&key).split_off(before);
            assert!(requests.len() <= 6, "{key}: {requests:?}");
            assert!(matches!(error, LockError::Busy { holder: Some(_), .. }), "{key}: {error:?}");
        }
    }
}

#[tokio::test]
async fn shows_a_holder_of_a_lock_that_is_never_free() {
    let (busy, locks) = BusyLocks::start().await;
    for limit in LIMITS {
        let key = format!("holder{limit}-k");
        assert!(busy.during(&key, limit, locks.holder(key.clone())).await.unwrap().is_some());
        assert_eq!(busy.relay.of(&key), ["getChildren", "getData", "getChildren"]);

        let key = format!("list{limit}-k");
        assert_eq!(busy.during(&key, limit, locks.list(&key)).await.unwrap().len(), 1);

        let key = format!("inspect{limit}-k");
        let lock = busy.during(&key, limit, locks.inspect(key.clone())).await.unwrap().unwrap();
        let expected = if limit.is_empty() { (0, 9) } else { (10, 0) };
        assert_eq!((lock.members.unwrap().len(), lock.waiters.len()), expected);
    }
}

#[tokio::test]
async fn takes_a_lock_that_is_released_during_the_look_up() {
    let (zookeeper, _proxy, relay, locks) = setup_with_relay().await;
    let others = connect(zookeeper.url()).await;
    for (key, is_known_as_busy) in [("new", false), ("known", true)] {
        let holder = others.lock(key).await.unwrap();
        if is_known_as_busy {
            assert!(locks.lock(key).await.unwrap_err().is_busy());
        }
        let mut lists = relay.intercept("getChildren", key);
        let call = tokio::spawn(locks.lock(key).into_future());
        let list = timeout(PATIENCE, lists.recv()).await.unwrap().unwrap();
        drop(lists);
        holder.release().await.unwrap();
        list.deliver();
        call.await.unwrap().unwrap().release().await.unwrap();
    }
}

/// That reply has the names of all locks, and a renewal cannot pass it on the connection.
#[tokio::test]
async fn lists_the_root_for_one_caller_at_a_time() {
    let (_zookeeper, proxy, relay, locks) = setup_with_relay().await;
    proxy.to_client(Mode::Delay(ms(10)));
    try_join_all((0..20).map(|_| locks.list(""))).await.unwrap();
    assert_eq!(relay.most_in_flight("getChildren"), 1);
}
