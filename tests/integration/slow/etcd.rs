//! Each login costs etcd a hash of the password, so new connections must not log in again.

use futures_util::FutureExt;
use harness::{Etcd, Mode, Proxy};
use lock_runtime::LockManager;

use crate::support::{PATIENCE, connect, ms, take_turn};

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

#[tokio::test]
async fn tries_a_wrong_password_at_one_member_only() {
    let etcd = Etcd::start_alone(&[]).await;
    drop(etcd.enable_logins());
    let members = [(); 3].map(|()| Proxy::start(etcd.addr(0)));
    let logins = members.each_ref().map(|member| {
        // All members then wait for the first login.
        member.to_client(Mode::Delay(ms(1_500)));
        member.until_sent("wrong-password")
    });
    let hosts = members.each_ref().map(|member| member.addr().to_string()).join(",");
    let builder = LockManager::builder().timeout(PATIENCE);

    let error = builder.connect(format!("etcd://app:wrong-password@{hosts}")).await.unwrap_err();

    assert!(error.to_string().contains("check the user and the password"), "{error}");
    assert_eq!(logins.into_iter().filter_map(FutureExt::now_or_never).count(), 1);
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
