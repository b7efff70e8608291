//! A release whose first request fails.

use std::time::Duration;

use futures_util::FutureExt as _;
use harness::Mode;
use lock_runtime::LockError;
use tokio::time::{sleep, timeout};

use super::server::{Server, on_both};
use crate::support::{LONG_TTL, PATIENCE, drop_at, ms, take_turn, wait_until, warm_up};

on_both!(
    leaves_the_second_try_of_a_release_its_time,
    frees_a_lock_after_its_ttl_if_the_second_try_hangs,
);

/// A release during `min_hold` takes another path. Two seconds are long enough that `min_hold` still lasts when
/// the release begins, even on a busy machine.
const MIN_HOLDS: [Duration; 2] = [Duration::ZERO, ms(2_000)];

/// Takes the lock `k`, and returns its release, whose first try has failed. Until that is polled again, only the
/// manager's thread goes on, as if the caller's connection were slower.
async fn interrupted_release(
    server: &Server,
    ttl: Duration,
    min_hold: Duration,
) -> impl Future<Output = Result<(), LockError>> {
    let (proxy, locks) = server.connect_by_proxy_with_timeout(PATIENCE).await;
    warm_up(&locks).await;
    let guard = locks.lock("k").ttl(ttl).min_hold(min_hold).await.unwrap();
    let mut release = Box::pin(guard.release());
    proxy.to_server(Mode::Hold);
    let before = proxy.sent_by_clients();
    assert!(release.as_mut().now_or_never().is_none());
    let is_sent = async || proxy.sent_by_clients() > before;
    drop_at(&mut release, wait_until("the first try is sent", is_sent)).await;
    proxy.cut();
    timeout(ms(300), &mut release).await.expect_err("the second try waits for a connection");
    proxy.to_server(Mode::Pass);
    async move {
        let _still_open = proxy;
        release.await
    }
}

/// If the background deleted the entry first, the second try could not tell whether the lock was held to the end.
async fn leaves_the_second_try_of_a_release_its_time(server: &Server) {
    for min_hold in MIN_HOLDS {
        let release = interrupted_release(server, LONG_TTL, min_hold).await;

        sleep(min_hold + ms(3_000)).await;

        release.await.unwrap();
        take_turn(server.connect().await.lock("k").wait(PATIENCE)).await;
    }
}

async fn frees_a_lock_after_its_ttl_if_the_second_try_hangs(server: &Server) {
    let rival = server.connect().await;
    for min_hold in MIN_HOLDS {
        let _release = interrupted_release(server, ms(5_000), min_hold).await;

        take_turn(rival.lock("k").wait(PATIENCE)).await;
    }
}
