//! A release whose first request fails.

use std::time::Duration;

use harness::{Etcd, Mode, Proxy};
use lock_runtime::LockError;
use tokio::time::{sleep, timeout};

use crate::support::{LONG_TTL, PATIENCE, connect, connect_with_timeout, ms, take_turn};

/// Takes the lock `k`, and returns its release, whose first try has failed. Until that is polled again, only the
/// manager's thread goes on, as if the caller's connection were slower.
async fn interrupted_release(
    proxy: &Proxy,
    ttl: Duration,
    min_hold: Duration,
) -> impl Future<Output = Result<(), LockError>> {
    let locks = connect_with_timeout(&format!("etcd://{}", proxy.addr()), PATIENCE).await;
    let guard = locks.lock("k").ttl(ttl).min_hold(min_hold).await.unwrap();
    let mut release = Box::pin(guard.release());
    proxy.to_server(Mode::Hold);
    timeout(ms(300), &mut release).await.expect_err("the first try waits for its reply");
    proxy.cut();
    timeout(ms(300), &mut release).await.expect_err("the second try waits for a connection");
    proxy.to_server(Mode::Pass);
    release
}

/// If the background deleted the key first, the second try could not tell whether the lock was held to the end.
#[tokio::test]
async fn leaves_the_second_try_of_a_release_its_time() {
    let etcd = Etcd::start_alone(&[]).await;
    for min_hold in [ms(0), ms(250)] {
        let proxy = Proxy::start(etcd.addr(0));
        let release = interrupted_release(&proxy, LONG_TTL, min_hold).await;

        sleep(ms(3_000)).await;

        release.await.unwrap();
    }
}

#[tokio::test]
async fn frees_a_lock_after_its_ttl_if_the_second_try_of_its_release_hangs() {
    let etcd = Etcd::start_alone(&[]).await;
    let rival = connect(etcd.url()).await;
    for min_hold in [ms(0), ms(2_000)] {
        let proxy = Proxy::start(etcd.addr(0));

        let _release = interrupted_release(&proxy, ms(5_000), min_hold).await;

        take_turn(rival.lock("k").wait(PATIENCE)).await;
    }
}
