//! The end of a call: its release and its result.

use std::error::Error as _;
use std::num::ParseIntError;
use std::time::Instant;

use harness::{Mode, Proxy, Server, run};
use lock_runtime::{LockError, LockManager, LossCause, redis_lock};
use redis::AsyncTypedCommands as _;
use redis::aio::MultiplexedConnection;
use tokio::time::sleep;
use tracing::Level;

use crate::support::{
    AT_ONCE, Capture, EXPIRING_TTL, Event, LONG, RENEWED_TTL, SHORTLY, TIMEOUT, is_release,
    is_renewal, locked, setup, setup_with_proxy, unprefixed, wait_until_absent,
};

/// Checks that a warning or an error with the key `k`, other than a loss, was logged.
fn assert_failure_is_logged(capture: &Capture) {
    let events = capture.with_key("k");
    let is_failure = |event: &Event| event.level <= Level::WARN && event.message() != "lost";
    assert!(events.iter().any(is_failure), "{events:#?}");
}

#[tokio::test]
async fn keeps_the_error_of_the_body_when_the_server_is_gone() {
    #[redis_lock(key = "k", ttl = "5s", manager = manager)]
    async fn work(manager: &LockManager, server: &Server) -> anyhow::Result<u64> {
        server.kill();
        Ok("seven".parse()?)
    }

    let Some(capture) = Capture::in_own_process().await else { return };
    let (server, locks, _) = setup().await;
    let end = work(&locks, &server).await;
    assert!(end.as_ref().is_err_and(anyhow::Error::is::<ParseIntError>), "{end:?}");
    assert_failure_is_logged(&capture);
}

#[tokio::test]
async fn reports_a_loss_when_the_body_outlives_its_lease() {
    #[redis_lock(key = "awaiting-body", ttl = EXPIRING_TTL, renew = false, manager = manager)]
    async fn awaits(manager: &LockManager) -> Result<(), LockError> {
        sleep(LONG).await;
        Ok(())
    }
    #[redis_lock(key = "blocking-body", ttl = EXPIRING_TTL, renew = false, manager = manager)]
    async fn blocks(manager: &LockManager) -> Result<(), LockError> {
        std::thread::sleep(EXPIRING_TTL);
        Ok(())
    }

    let (_server, locks, _) = setup().await;
    for end in [awaits(&locks).await, blocks(&locks).await] {
        assert!(matches!(end, Err(LockError::Lost { cause: LossCause::Expired, .. })), "{end:?}");
    }
}

#[tokio::test]
async fn distinguishes_busy_lost_and_unavailable() {
    #[redis_lock(key = "three-errors:<id>", ttl = "30s", wait = "0s", manager = manager)]
    async fn work(
        manager: &LockManager,
        id: u64,
        redis: &mut MultiplexedConnection,
    ) -> Result<(), LockError> {
        redis.del(format!("three-errors:{id}")).await.unwrap();
        Ok(())
    }

    let (server, locks, mut redis) = setup().await;
    let b = unprefixed().connect(server.url()).await.unwrap();
    let guard = b.lock("three-errors:1").await.unwrap();
    let busy = work(&locks, 1, &mut redis).await.unwrap_err();
    guard.release().await.unwrap();
    let lost = work(&locks, 2, &mut redis).await.unwrap_err();
    server.kill();
    let down = work(&locks, 3, &mut redis).await.unwrap_err();

    let LockError::Busy { key, .. } = &busy else { panic!("{busy:?}") };
    assert_eq!(key.as_str(), "three-errors:1");
    assert!(busy.to_string().contains("three-errors:1"), "{busy}");
    let LockError::Lost { key, cause: LossCause::Taken, .. } = &lost else { panic!("{lost:?}") };
    assert_eq!(key.as_str(), "three-errors:2");
    assert!(lost.to_string().contains("three-errors:2"), "{lost}");
    let LockError::Unavailable { key, source, .. } = &down else { panic!("{down:?}") };
    assert_eq!(key.as_ref().unwrap().as_str(), "three-errors:3");
    for part in ["three-errors:3", "acquire", &source.to_string()] {
        assert!(down.to_string().contains(part), "{down}");
    }
    assert!(down.source().is_none(), "the message is complete");

    let wrong_port = unprefixed().connect(server.url()).await.unwrap_err();
    assert!(matches!(wrong_port, LockError::Unavailable { .. }), "{wrong_port:?}");
    assert!(wrong_port.to_string().contains("connect"), "{wrong_port}");
}

#[tokio::test]
async fn keeps_the_result_when_the_release_is_refused() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (server, locks, mut redis) = setup().await;
    let refuse = run(&mut redis, "CONFIG SET min-replicas-to-write 1");
    locked(&locks, "k", RENEWED_TTL, refuse).await.unwrap();
    assert!(redis.exists("k").await.unwrap(), "the release was not refused");
    assert_failure_is_logged(&capture);
    let log = server.log();
    wait_until_absent(&mut redis, "k", RENEWED_TTL + AT_ONCE).await;
    log.settle().await;
    assert_eq!(log.count(|entry| is_renewal(entry, "4000")), 0);
    assert!(!capture.has("k", "renewal failed, will be retried"), "{capture:?}");
}

/// The server has released the lock, and replies "not yours" to the repeated release.
#[tokio::test]
async fn reports_no_loss_without_a_reply_to_the_release() {
    #[redis_lock(key = "f09", ttl = "30s", manager = manager)]
    async fn work(manager: &LockManager, proxy: &Proxy) -> Result<u64, LockError> {
        proxy.lose_reply_to("f09"); // of the release
        Ok(7)
    }

    let Some(capture) = Capture::in_own_process().await else { return };
    let (server, proxy, locks, mut redis) = setup_with_proxy(TIMEOUT).await;
    let log = server.log();

    let start = Instant::now();
    assert_eq!(work(&locks, &proxy).await.unwrap(), 7);
    assert!(start.elapsed() >= TIMEOUT, "the reply has arrived");
    wait_until_absent(&mut redis, "f09", SHORTLY).await;

    proxy.to_client(Mode::Pass); // cuts the connection without replies
    // Another key, or the repetition of the first release could be the request whose reply is lost.
    let guard = locks.lock("guarded").await.unwrap();
    proxy.lose_reply_to("guarded");
    let released = guard.release().await;
    assert!(matches!(released, Err(LockError::Unavailable { .. })), "{released:?}");

    locks.shutdown_within(SHORTLY * 4).await;
    log.settle().await;
    for key in ["f09", "guarded"] {
        assert!(!capture.has(key, "lost"));
        assert!(log.count(|entry| is_release(entry, key)) >= 2, "{key} was released only once");
    }
}
