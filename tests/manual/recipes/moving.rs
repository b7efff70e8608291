//! The commands that `docs/reference/moving.md` gives to old code, alongside a lock of this crate.

use harness::run;

use crate::support::setup;

const PAGE: &str = include_str!("../../../docs/reference/moving.md");

#[tokio::test]
async fn old_release_frees_only_its_own_lock() {
    let (server, locks) = setup().await;
    let mut redis = server.connection().await;
    let acquire = PAGE.lines().find(|line| line.starts_with("SET ")).unwrap();
    let (script, _) = PAGE.split_once("EVAL \"").unwrap().1.split_once('"').unwrap();
    let mut release = redis::cmd("EVAL");
    release.arg(script).arg(1).arg("order:42").arg("TOKEN");

    run(&mut redis, acquire).await;
    assert!(locks.lock("order:42").await.unwrap_err().is_busy());
    release.exec_async(&mut redis).await.unwrap();
    let guard = locks.lock("order:42").await.unwrap();

    // An old call that has outlasted its ttl releases a lock that it no longer holds.
    release.exec_async(&mut redis).await.unwrap();
    guard.release().await.expect("the lock was held to the end");
}
