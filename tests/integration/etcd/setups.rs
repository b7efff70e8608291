//! Clusters with other settings, proxies and data than the default ones.

use harness::Etcd;
use lock_runtime::LockManager;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{keys, setup};
use crate::support::{LONG_TTL, connect, ms, take_turn, wait_until};

#[tokio::test]
async fn logs_in_again_when_the_login_has_expired() {
    let etcd = Etcd::start_alone(&["--auth-token-ttl=1"]).await;
    let locks = connect(etcd.enable_logins()).await;
    let expiry = ms(2_200); // etcd looks for expired logins once a second
    sleep(expiry).await;
    let guard = locks.lock("k").await.unwrap();
    sleep(expiry).await;
    guard.release().await.unwrap();
}

#[tokio::test]
#[ignore = "nightly: holds a lock for ten seconds"]
async fn nightly_keeps_a_lock_behind_the_grpc_proxy() {
    let etcd = Etcd::start_alone(&[]).await;
    let (_proxy, url) = etcd.grpc_proxy().await;
    let locks = LockManager::connect(url).await.unwrap();
    let guard = locks.lock("k").ttl(ms(10_000)).await.unwrap();
    guard.run(sleep(ms(10_000))).await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn serves_more_waiters_than_streams() {
    let etcd = Etcd::start_alone(&["--max-concurrent-streams=10"]).await;
    let locks = connect(etcd.url()).await;
    let guard = locks.lock("k").await.unwrap();
    let mut waiters = JoinSet::new();
    for count in 2..17 {
        let request = locks.lock("k").wait(LONG_TTL);
        waiters.spawn(take_turn(request));
        wait_until("it waits", async || keys(&etcd, "k").len() == count).await;
        take_turn(locks.lock("free")).await;
    }
    guard.release().await.unwrap();
    waiters.join_all().await;
}

#[tokio::test]
async fn closes_the_streams_of_finished_waits() {
    let (etcd, locks, _) = setup().await;
    let _guard = locks.lock("k").await.unwrap();
    for _ in 0..5 {
        assert!(locks.lock("k").wait(ms(100)).await.unwrap_err().is_busy());
    }
    let is_alone = async || etcd.metric("etcd_debugging_mvcc_watch_stream_total").await == 1;
    wait_until("only the lease is watched", is_alone).await;
}

#[tokio::test]
async fn neither_shows_nor_changes_other_data() {
    let (etcd, locks, _) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let token = guard.lease().token().unwrap().to_string();
    let data = [("k", "private"), ("k0", "private"), ("users/42", "private"), ("users/43", &token)];
    for (key, value) in data {
        etcd.ctl(&["put", &format!("lock-runtime/{key}"), value]);
    }

    let listed = locks.list("").await.unwrap();
    assert_eq!(listed.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), ["k"]);
    let shown = format!("{:?} {:?}", locks.inspect("users").await, locks.lock("users").await);
    assert!(!shown.contains("private") && !shown.contains(&token), "{shown}");
    assert!(!locks.force_release("users", &token).await.unwrap());
    guard.release().await.unwrap();
    for (key, value) in data {
        let stored = etcd.ctl(&["get", &format!("lock-runtime/{key}"), "--print-value-only"]);
        assert_eq!(stored.trim(), value);
    }
}

/// Other processes, also of other releases, find a lock by this name.
#[tokio::test]
async fn stores_an_emoji_as_it_is() {
    let etcd = Etcd::start_alone(&[]).await;
    let _guard = connect(etcd.url()).await.lock(".a/🍺%").await.unwrap();
    assert_eq!(keys(&etcd, "%2Ea%2F🍺%25").len(), 1);
}
