//! A release whose first request fails.

use std::pin::pin;

use harness::{Etcd, Mode, Proxy};
use tokio::time::{sleep, timeout};

use crate::support::{LONG_TTL, PATIENCE, connect_with_timeout, drop_at, ms};

/// If the background deleted the key first, the second try could not tell whether the lock was held to the end.
#[tokio::test]
async fn leaves_the_second_try_of_a_release_its_time() {
    let etcd = Etcd::start_alone(&[]).await;
    let proxy = Proxy::start(etcd.addr(0));
    let locks = connect_with_timeout(&format!("etcd://{}", proxy.addr()), PATIENCE).await;
    let mut release = pin!(locks.lock("k").ttl(LONG_TTL).await.unwrap().release());
    proxy.to_server(Mode::Hold);
    drop_at(&mut release, proxy.until_sent("lock-runtime/k/")).await;
    proxy.cut();
    timeout(ms(300), &mut release).await.expect_err("the second try waits for a connection");

    proxy.to_server(Mode::Pass);
    sleep(ms(3_000)).await; // only the manager's thread goes on, as if the caller's connection were slower

    release.await.unwrap();
}
