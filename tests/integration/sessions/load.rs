//! Many calls at once.

use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use tokio::task::JoinSet;

use super::server::{Server, on_both};
use crate::support::LONG_TTL;

on_both!(
    sends_calls_together,
    grants_only_the_free_keys_of_a_batch,
    serves_waiters_with_growing_fences,
    keeps_the_queue_of_a_rush_short,
    #[ignore = "nightly: keeps two cores busy"]
    nightly_serves_many_waiters,
);

async fn sends_calls_together(server: &Server) {
    let locks = server.connect().await;
    let before = server.requests().await;
    let guards = join_all((0..500).map(|n| locks.lock(format!("k{n}")).into_future())).await;
    let requests = server.requests().await - before;
    assert!(guards.iter().all(Result::is_ok));
    assert!(requests < 400, "{requests} requests");
}

async fn grants_only_the_free_keys_of_a_batch(server: &Server) {
    let (locks, others) = (server.connect().await, server.connect().await);
    let _held = others.lock("k7").await.unwrap();
    let take = |n: usize| locks.lock(format!("k{n}")).fenced().into_future();
    let mut guards = join_all((0..60).map(take)).await;
    assert!(guards.remove(7).unwrap_err().is_busy());
    let guards: Vec<_> = guards.into_iter().map(Result::unwrap).collect();
    for guard in &guards {
        let holder = others.holder(guard.key().clone()).await.unwrap().unwrap();
        assert_eq!(holder.fence, guard.fence());
    }
    let token = guards[3].lease().token().unwrap().to_string();
    assert!(others.force_release("k3", &token).await.unwrap());
    let mut released = join_all(guards.into_iter().map(async |guard| guard.release().await)).await;
    assert!(released.remove(3).unwrap_err().is_lost());
    assert!(released.iter().all(Result::is_ok));
    assert_eq!(others.list("").await.unwrap().len(), 1);
}

async fn serves_waiters_with_growing_fences(server: &Server) {
    serve_waiters(server, 40).await;
}

/// A manager queues 64 waiters for a key, and this is more than twice as many.
async fn keeps_the_queue_of_a_rush_short(server: &Server) {
    rush(server, 140).await;
}

async fn rush(server: &Server, calls: usize) {
    let locks = server.connect().await;
    let guard = locks.lock("k").await.unwrap();
    let rush = join_all((0..calls).map(async |_| {
        let guard = locks.lock("k").wait_forever().await.unwrap();
        let waiters = locks.inspect("k").await.unwrap().unwrap().waiters.len();
        guard.release().await.unwrap();
        waiters
    }));
    let (waiters, released) = tokio::join!(rush, guard.release());
    released.unwrap();
    assert!((32..=128).contains(waiters.iter().max().unwrap()), "{waiters:?}");
}

async fn nightly_serves_many_waiters(server: &Server) {
    serve_waiters(server, 1_500).await;
    rush(server, 300).await;
}

async fn serve_waiters(server: &Server, count: usize) {
    let locks = server.connect().await;
    let (mut waiters, fences) = (JoinSet::new(), Arc::new(Mutex::new(Vec::new())));
    for _ in 0..count {
        let (request, fences) = (locks.lock("k").fenced().wait(LONG_TTL * 3), Arc::clone(&fences));
        waiters.spawn(async move {
            let guard = request.await.unwrap();
            fences.lock().unwrap().push(guard.fence().unwrap());
            guard.release().await.unwrap();
        });
    }
    waiters.join_all().await;
    assert!(fences.lock().unwrap().is_sorted_by(|earlier, later| earlier < later));
}
