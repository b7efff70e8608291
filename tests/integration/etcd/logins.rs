//! Clusters that require a login, or begin to.

use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use harness::{Etcd, Mode, Proxy};
use lock_runtime::LockManager;
use tokio::time::{sleep, timeout};

use super::batches::leases;
use crate::support::{LONG, PATIENCE, connect, ms, take_turn, wait_until};

#[tokio::test]
async fn locks_while_logins_are_turned_on_and_off() {
    let etcd = Etcd::start_alone(&[]).await;
    let url = etcd.url().replace("://", "://app:pw@");
    let locks = connect(url).await;
    let enable = || drop(etcd.enable_logins());
    let disable = || drop(etcd.ctl(&["--user=root:secret", "auth", "disable"]));
    for switch in [&enable as &dyn Fn(), &disable] {
        let guard = locks.lock("k").await.unwrap();
        let waiter = tokio::spawn(locks.lock("k").wait_forever().into_future());
        let waits = async || locks.inspect("k").await.unwrap().unwrap().waiters.len() == 1;
        wait_until("it waits", waits).await;
        switch();
        take_turn(locks.lock("free")).await;
        guard.release().await.unwrap();
        waiter.await.unwrap().unwrap().release().await.unwrap();
    }
}

/// For each write, etcd checks the user's permission for all other keys of the lease.
#[tokio::test]
async fn keeps_leases_small_with_a_login() {
    let etcd = Etcd::start_alone(&[]).await;
    let locks = connect(etcd.enable_logins()).await;
    let take = async |number| {
        let done = locks.lock(format!("done{number}")).once(Duration::from_secs(86_400));
        let done = done.await.unwrap();
        done.mark_done();
        done.release().await.unwrap();
        locks.lock(format!("held{number}")).await.unwrap()
    };
    let _guards: Vec<_> = stream::iter(0..250).map(take).buffer_unordered(32).collect().await;
    etcd.ctl(&["--user=root:secret", "auth", "disable"]);
    let leases = leases(&etcd);
    for kind in ["/held", "/.done/"] {
        let counts: Vec<_> = leases.iter().map(|keys| keys.matches(kind).count()).collect();
        assert_eq!(counts.iter().sum::<usize>(), 250);
        assert!(counts.iter().all(|count| *count <= 100), "{kind}: {counts:?}");
    }
}

/// With this timeout, a login that is still counted as unanswered would hold up the next one for a minute.
#[tokio::test]
async fn logs_in_at_once_after_a_login_was_dropped() {
    let etcd = Etcd::start_with(&["--auth-token-ttl=4"]).await;
    drop(etcd.enable_logins());
    let [usual, other] = [0, 1].map(|member| Proxy::start(etcd.addr(member)));
    other.refuse();
    let url = format!("etcd://app:pw@{},{}", usual.addr(), other.addr());
    let locks = LockManager::builder().timeout(LONG).connect(url).await.unwrap();
    // These requests keep the token alive at the usual member, while it expires at the other.
    for _ in 0..24 {
        locks.holder("k").await.unwrap();
        sleep(ms(250)).await;
    }

    // A reconnect begins a login at the other member, and drops it when the usual member replies.
    let login = "app\x12\x02pw"; // as protobuf encodes it
    other.accept();
    other.lose_reply_to(login);
    let sent = other.until_sent(login);
    usual.to_client(Mode::Hold);
    usual.cut();
    let (found, ()) = tokio::join!(locks.holder("k"), async {
        sent.await;
        usual.to_client(Mode::Pass);
    });
    found.unwrap();

    usual.refuse();
    usual.cut();
    let served = timeout(PATIENCE, take_turn(locks.lock("k").wait(LONG))).await;
    served.expect("the login has waited for the one that was dropped");
}
