//! `permits` and `shared`: several holders of one lock.

use std::future::{pending, ready};

use lock_runtime::{LockError, redis_lock};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::support::server;

type Body = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

/// Starts calls that never end, until one is busy or there are ten. Returns those that run.
async fn fill<F>(call: impl Fn(Body) -> F) -> JoinSet<Result<(), LockError>>
where
    F: Future<Output = Result<(), LockError>> + Send + 'static,
{
    async fn stay(begin: oneshot::Sender<()>) {
        begin.send(()).unwrap();
        pending::<()>().await;
    }

    server().await;
    let mut calls = JoinSet::new();
    while calls.len() < 10 {
        let (begin, running) = oneshot::channel();
        calls.spawn(call(Box::pin(stay(begin))));
        if running.await.is_err() {
            let error = calls.join_next().await.unwrap().unwrap().unwrap_err();
            assert!(error.is_busy(), "{error}");
            break;
        }
    }
    calls
}

#[redis_lock(key = "exports", ttl = "30s", permits = 3)]
async fn export(body: Body) -> Result<(), LockError> {
    body.await;
    Ok(())
}

#[tokio::test]
async fn admits_as_many_calls_as_there_are_permits() {
    assert_eq!(fill(export).await.len(), 3);
}

#[redis_lock(keys = ["seat:<seats>", "desk:<seats>"], ttl = "30s", permits = seats, lease = lease)]
async fn sit(seats: u32, body: Body) -> Result<(), LockError> {
    assert_eq!(lease.keys().count(), 2);
    body.await;
    Ok(())
}

#[tokio::test]
async fn takes_the_permits_from_an_expression() {
    assert_eq!(fill(|body| sit(1, body)).await.len(), 1);
    assert_eq!(fill(|body| sit(4, body)).await.len(), 4);
    assert!(matches!(sit(0, Box::pin(ready(()))).await, Err(LockError::InvalidOption { .. })));
}

#[redis_lock(key = "catalogue:<id>", shared, ttl = "30s", lease = lease)]
async fn read(id: u64, body: Body) -> Result<(), LockError> {
    assert!(!lease.is_lost());
    body.await;
    Ok(())
}

#[redis_lock(key = "catalogue:<id>", ttl = "30s", permits = 1, lease = lease)]
async fn write(id: u64, body: Body) -> Result<(), LockError> {
    assert_eq!(Some(lease.fence()), lease.try_fence());
    body.await;
    Ok(())
}

#[tokio::test]
async fn admits_all_readers_or_one_writer() {
    let readers = fill(|body| read(1, body)).await;
    assert_eq!((readers.len(), fill(|body| write(1, body)).await.len()), (10, 0));
    let writers = fill(|body| write(2, body)).await;
    assert_eq!((writers.len(), fill(|body| read(2, body)).await.len()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn passes_a_hot_lock_on_after_an_error_but_not_after_a_panic() {
    #[redis_lock(key = "coupon", ttl = "30s", wait = "30s", hot, manager = locks)]
    async fn grab(locks: lock_runtime::LockManager, ending: &str) -> Result<(), std::io::Error> {
        match ending {
            "error" => Err(std::io::Error::other("sold out")),
            "panic" => std::panic::resume_unwind(Box::new(())),
            _ => Ok(()),
        }
    }

    for (ending, passed_on) in [("ok", 1), ("error", 1), ("panic", 0)] {
        let locks = lock_runtime::LockManager::in_memory();
        let rival = locks.lock("coupon").await.unwrap();
        let first = tokio::spawn(grab(locks.clone(), ending));
        let second = tokio::spawn(grab(locks.clone(), "ok"));
        while locks.stats().waiting < 2 {
            tokio::task::yield_now().await;
        }
        rival.release().await.unwrap();
        assert_eq!(first.await.is_ok_and(|result| result.is_ok()), ending == "ok");
        second.await.unwrap().unwrap();
        assert_eq!(locks.stats().passed_on, passed_on, "{ending}");
    }
}
