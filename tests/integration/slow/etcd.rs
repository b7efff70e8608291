//! Each login costs etcd a hash of the password, so new connections must not log in again.

use futures_util::FutureExt as _;
use harness::{Etcd, Proxy};

use crate::support::{PATIENCE, connect, take_turn};

#[tokio::test]
async fn reconnects_without_another_login() {
    let etcd = Etcd::start_alone(&[]).await;
    let proxy = Proxy::start(etcd.addr(0));
    let url = etcd.enable_logins().replace(&etcd.addr(0).to_string(), &proxy.addr().to_string());
    // The user and the password, as protobuf encodes them.
    let login = || proxy.until_sent("app\x12\x02pw");
    let first = login();
    let locks = connect(url).await;
    first.await;

    let second = login();
    for _ in 0..2 {
        take_turn(locks.lock("k").wait(PATIENCE)).await;
        proxy.forget_connections();
    }
    assert!(second.now_or_never().is_none(), "the manager has logged in again");
}

/// The new cluster neither accepts nor refuses the old token, because its log is shorter.
#[tokio::test]
async fn logs_in_again_after_the_cluster_was_rebuilt() {
    let (old, new) = tokio::join!(Etcd::start_alone(&[]), Etcd::start_alone(&[]));
    let writer = connect(old.url()).await;
    for _ in 0..20 {
        take_turn(writer.lock("history")).await;
    }
    drop(new.enable_logins());
    let proxy = Proxy::start(old.addr(0));
    let locks =
        connect(old.enable_logins().replace(&old.addr(0).to_string(), &proxy.addr().to_string()))
            .await;
    proxy.redirect_to(new.addr(0));
    proxy.cut();
    take_turn(locks.lock("k").wait(PATIENCE * 2)).await;
}
