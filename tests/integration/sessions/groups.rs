//! Groups beside the entries of other libraries, and large groups.

use futures_util::future::{join_all, try_join_all};
use tokio::time::timeout;
use zookeeper_client::{Acls, Client, CreateMode};

use super::server::{Server, on_both};
use crate::support::{PATIENCE, wait_until};

on_both!(gives_a_foreign_entry_the_limit_one, hands_over_one_of_many_permits);

/// Its name even looks like that of a reader.
async fn gives_a_foreign_entry_the_limit_one(server: &Server) {
    let locks = server.connect().await;
    let first = locks.lock("k").shared().await.unwrap();
    let mut session = None;
    match server {
        Server::Etcd(etcd) => drop(etcd.ctl(&["put", "lock-runtime/k/other-shared", "x"])),
        Server::ZooKeeper(zookeeper) => {
            let client = Client::connect(&zookeeper.addr(0).to_string()).await.unwrap();
            let mode = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
            client.create("/lock-runtime/k/_c_other-shared-lock-", b"", &mode).await.unwrap();
            session = Some(client);
        }
    }
    assert!(locks.lock("k").shared().await.unwrap_err().is_busy());
    first.release().await.unwrap();
    assert!(locks.lock("k").permits(5).await.unwrap_err().is_busy());
    let second = tokio::spawn(locks.lock("k").shared().wait_forever().into_future());
    let waits = async || locks.inspect("k").await.unwrap().unwrap().waiters.len() == 1;
    wait_until("the reader waits", waits).await;
    match server {
        Server::Etcd(etcd) => drop(etcd.ctl(&["del", "lock-runtime/k/other-shared"])),
        Server::ZooKeeper(_) => drop(session),
    }
    timeout(PATIENCE, second).await.unwrap().unwrap().unwrap().release().await.unwrap();
}

/// Each waiter has one watch, not one for each holder.
async fn hands_over_one_of_many_permits(server: &Server) {
    let locks = server.connect().await;
    let take = || locks.lock("k").permits(150).wait_forever().into_future();
    let mut holders = try_join_all((0..150).map(|_| take())).await.unwrap();
    let waiters = [(); 2].map(|()| tokio::spawn(take()));
    let wait = async || locks.inspect("k").await.unwrap().unwrap().waiters.len() == 2;
    wait_until("both wait", wait).await;
    if let Server::Etcd(etcd) = server {
        let watchers = async || etcd.metric("etcd_debugging_mvcc_watcher_total").await;
        wait_until("the waiters and their leases have a watch each", async || {
            (3..10).contains(&watchers().await)
        })
        .await;
    }
    for place in [100, 0] {
        holders.remove(place).release().await.unwrap();
    }
    for admitted in timeout(PATIENCE, join_all(waiters)).await.unwrap() {
        holders.push(admitted.unwrap().unwrap());
    }
    assert_eq!(locks.inspect("k").await.unwrap().unwrap().members.unwrap().len(), 150);
}
