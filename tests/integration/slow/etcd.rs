//! Each login costs etcd a hash of the password, so new connections must not log in again.

use futures_util::FutureExt as _;
use harness::{Etcd, Proxy};

use crate::patience::{connect, take_turn};
use crate::support::PATIENCE;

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
