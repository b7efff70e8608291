//! The options of a manager, and which manager a locked function uses.

use harness::{Server, run};
use lock_runtime::{LockError, LockManager, redis_lock};
use redis::AsyncTypedCommands as _;
use tokio::time::{Instant, pause, resume, sleep};

use crate::support::{LONG, SHORTLY, ms, setup, unprefixed};

#[redis_lock(key = "order:<id>", ttl = "30s")]
async fn pay(id: u64) -> Result<u64, LockError> {
    sleep(ms(50)).await;
    Ok(id)
}

#[tokio::test(start_paused = true)]
async fn scoped_managers_do_not_share_locks() {
    if !harness::in_own_process().await {
        return;
    }
    let (one, other) = (LockManager::in_memory(), LockManager::in_memory());
    let (first, second) = tokio::join!(one.scope(pay(7)), other.scope(pay(7)));
    assert_eq!([first.unwrap(), second.unwrap()], [7, 7]);
    let (first, second) = one.scope(async { tokio::join!(pay(7), pay(7)) }).await;
    assert!(first.is_ok() && second.is_err_and(|error| error.is_busy()));

    assert!(matches!(pay(7).await, Err(LockError::NotConfigured { .. })));
    one.install();
    let _guard = one.lock("order:7").await.unwrap();
    assert!(pay(7).await.unwrap_err().is_busy());
    let (paid, ()) = tokio::join!(LockManager::in_memory().scope(pay(7)), async {});
    paid.unwrap();
    other.scope(pay(7)).await.unwrap();
}

#[tokio::test]
async fn puts_its_prefix_before_each_key() {
    let (server, locks, mut redis) = setup().await;
    let staging = unprefixed().key_prefix("staging:");
    let staging = staging.connect(server.url()).await.unwrap();
    let guard = staging.lock("order:7").await.unwrap();
    assert_eq!(guard.key().as_str(), "staging:order:7");
    assert_eq!(guard.lease().key().as_str(), "staging:order:7");
    assert!(redis.exists("staging:order:7").await.unwrap());
    let holder = staging.holder("order:7").await.unwrap().expect("the lock is held");
    assert_eq!(staging.holder(guard.key()).await.unwrap().unwrap().token, holder.token);
    assert!(staging.lock(guard.key()).await.unwrap_err().is_busy());
    let error = staging.lock("").await.unwrap_err();
    assert!(matches!(error, LockError::InvalidKey { .. }), "{error}");
    locks.lock("order:7").await.unwrap().release().await.unwrap();
    let error = staging.scope(pay(7)).await.unwrap_err();
    assert_eq!(error.key().unwrap().as_str(), "staging:order:7");
    assert!(staging.force_release("order:7", &holder.token).await.unwrap());
    assert!(guard.release().await.unwrap_err().is_lost());
}

#[tokio::test]
async fn connects_when_the_server_has_started() {
    let mut server = Server::start().await;
    server.kill();
    let locks = unprefixed().connect_lazy(server.url()).unwrap();
    assert!(locks.lock("k").await.unwrap_err().is_unavailable());
    server.restart().await;
    locks.lock("k").wait(SHORTLY).await.unwrap().release().await.unwrap();
    let error = unprefixed().connect_lazy("redis//localhost").unwrap_err();
    assert!(matches!(error, LockError::NotConfigured { .. }), "{error}");
}

#[tokio::test]
async fn releases_no_key_of_another_program() {
    let (_server, locks, mut redis) = setup().await;
    run(&mut redis, "SET k something-else").await;
    let holder = locks.holder("k").await.unwrap().unwrap();
    assert_eq!((&*holder.token, holder.expires_in), ("something-else", None));
    let error = locks.force_release("k", &holder.token).await.unwrap_err();
    assert!(matches!(error, LockError::InvalidKey { .. }), "{error}");
    assert!(redis.exists("k").await.unwrap());
    run(&mut redis, "DEL k").await;
    run(&mut redis, "LPUSH k 1").await;
    let error = locks.holder("k").await.unwrap_err();
    assert!(error.to_string().contains("WRONGTYPE"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn leases_in_memory_follow_a_paused_clock() {
    let (real, began) = (std::time::Instant::now(), Instant::now());
    let locks = LockManager::in_memory();
    let renewed = locks.lock("renewed").ttl(ms(10_000)).await.unwrap();
    let expiring = locks.lock("expiring").ttl(ms(10_000)).renew(false).await.unwrap();
    let waiting = tokio::spawn(locks.lock("expiring").wait(LONG).into_future());
    renewed.run(sleep(ms(3_600_000))).await.unwrap();
    assert!(expiring.is_lost() && waiting.is_finished());
    waiting.await.unwrap().unwrap().release().await.unwrap();

    assert!(locks.lock("renewed").wait(ms(20_000)).await.unwrap_err().is_busy());
    assert_eq!(began.elapsed().as_secs(), 3_620);
    renewed.release().await.unwrap();
    locks.shutdown_within(SHORTLY * 4).await;
    assert!(real.elapsed() < LONG, "{:?}", real.elapsed());
}

#[tokio::test]
async fn names_a_paused_clock_as_the_cause_of_timeouts() {
    let (server, locks, _redis) = setup().await;
    server.pause(); // or its reply could come before the clock jumps
    pause();
    let error = unprefixed().connect(server.url()).await.unwrap_err().to_string();
    assert!(error.contains("Tokio's clock is paused") && error.contains("memory://"), "{error}");
    let error = locks.lock("k").await.unwrap_err().to_string();
    assert!(error.contains("because Tokio's clock is paused"), "{error}");
    server.resume();
    resume();
}
