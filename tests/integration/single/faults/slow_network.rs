//! A network that is slow in relation to the ttl of a lock.

use std::time::{Duration, Instant};

use futures_util::future::{join_all, select_all};
use harness::{Mode, Proxy, Server, eventually};
use lock_runtime::{LockError, LockGuard, LockManager};
use tokio::time::{sleep, timeout};

use crate::support::{AT_ONCE, SOON, ms, wait_until_absent, warm_up, words};

/// The next renewal is scheduled from the instant before the last one was sent, not from its reply.
#[tokio::test]
async fn f30_meets_deadlines_when_replies_take_a_fifth_of_the_ttl() {
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    let builder = LockManager::builder().timeout(ms(5_000));
    let (locks, log) = (builder.connect(proxy.url()).await.unwrap(), server.log());
    warm_up(&locks).await;
    proxy.both_ways(Mode::Delay(ms(800)));
    let requests = (0..4).map(|n| locks.lock(format!("f30:{n}")).ttl(ms(8_000)).into_future());
    let guards: Vec<_> = join_all(requests).await.into_iter().map(Result::unwrap).collect();
    let lost = select_all(guards.iter().map(|guard| Box::pin(guard.lost())));
    let outcome = timeout(ms(13_500), lost).await.map(|(cause, ..)| cause);
    assert!(outcome.is_err(), "a lease was lost: {outcome:?}");

    log.settle().await;
    for n in 0..4 {
        let key = format!("f30:{n}");
        let renewals = log.count(|entry| entry.is("PEXPIRE") && entry.has(&key));
        assert!((2..=20).contains(&renewals), "{key} was renewed {renewals} times");
    }
    for released in join_all(guards.into_iter().map(LockGuard::release)).await {
        released.unwrap();
    }
}

/// Another connection would be just as slow, and three round trips late.
#[tokio::test]
async fn f30_keeps_a_slow_connection() {
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    let locks = LockManager::connect(proxy.url()).await.unwrap();
    warm_up(&locks).await;
    proxy.both_ways(Mode::Delay(ms(400)));
    let requests = (0..4).map(|n| locks.lock(format!("f30:{n}")).ttl(ms(4_000)).into_future());
    let guards: Vec<_> = join_all(requests).await.into_iter().map(Result::unwrap).collect();
    let renewed = async || {
        let mut before = guards[0].remaining();
        eventually("the lease is extended", SOON, async || {
            let left = guards[0].remaining();
            left > std::mem::replace(&mut before, left)
        })
        .await;
    };
    renewed().await; // the first slow renewal might be lost
    let connections = proxy.connections();
    renewed().await;
    renewed().await;
    assert_eq!(proxy.connections(), connections);
    assert!(guards.iter().all(|guard| !guard.is_lost()));
}

/// Each round trip takes nearly half of the validity of the lease.
#[tokio::test]
async fn f30_renews_early_when_replies_take_long() {
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    let locks = LockManager::builder().timeout(SOON).connect(proxy.url()).await.unwrap();
    // A lease that outlives its ttl was renewed, so the connection for renewals is open.
    let guard = locks.lock("warm").ttl(ms(500)).await.unwrap();
    guard.run(sleep(ms(600))).await.unwrap();
    guard.release().await.unwrap();
    proxy.to_client(Mode::Delay(ms(1_400)));
    let guard = locks.lock("k").ttl(ms(4_000)).await.unwrap();
    assert!(timeout(ms(9_000), guard.lost()).await.is_err(), "the lease was lost");
    guard.release().await.unwrap();
}

/// The reply to the only renewal is late, but the server counts from the request.
#[tokio::test]
async fn f30_counts_a_renewed_lease_from_the_request() {
    const TTL: Duration = ms(3_000);
    let server = Server::start().await;
    let (proxy, log) = (Proxy::start(server.addr()), server.log());
    let locks = LockManager::connect(proxy.url()).await.unwrap();
    let guard = locks.lock("k").ttl(TTL).await.unwrap();
    proxy.to_client(Mode::Delay(ms(600)));
    log.wait_for(|entry| entry.is("PEXPIRE"), SOON).await;
    let renewed = Instant::now();
    proxy.to_server(Mode::Lose);

    timeout(SOON, guard.lost()).await.expect("the lease ends");
    let held = renewed.elapsed();
    assert!(held > ms(2_000), "the reply did not count: {held:?}");
    assert!(held < TTL + ms(200), "{held:?}");
}

#[tokio::test]
async fn f31_reports_replies_slower_than_the_ttl() {
    const TIMEOUT: u32 = 900;
    let server = Server::start().await;
    let (proxy, log) = (Proxy::start(server.addr()), server.log());
    let mut redis = server.connection().await;
    let builder = LockManager::builder().timeout(ms(1) * TIMEOUT);
    let locks = builder.connect(proxy.url()).await.unwrap();
    warm_up(&locks).await;
    proxy.to_client(Mode::Delay(ms(400)));
    let request = || locks.lock("f31").ttl(ms(400));
    let requests = [
        (request(), ms(1) * TIMEOUT * 3),
        (request().wait(SOON * 6), ms(1) * TIMEOUT * 5),
        (request().wait_forever(), ms(1) * TIMEOUT * 5),
    ];
    for (request, limit) in requests {
        let began = Instant::now();
        let error = timeout(SOON * 2, request).await.expect("the call ends").unwrap_err();
        let took = began.elapsed();
        assert!(took < limit + ms(3_000), "{took:?}");
        assert!(matches!(error, LockError::Unavailable { .. }), "{error}");
        assert!(error.to_string().contains("the lease of 400ms had run out"), "{error}");
        wait_until_absent(&mut redis, "f31", AT_ONCE).await;
    }
    assert!(words(&log, "f31").len() >= 3, "each attempt has a token of its own");

    proxy.to_client(Mode::Pass);
    request().wait(SOON).await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn f31_ends_an_endless_wait_when_replies_exceed_the_ttl() {
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    let locks = LockManager::builder().timeout(ms(900)).connect(proxy.url()).await.unwrap();
    warm_up(&locks).await;
    proxy.to_client(Mode::Delay(ms(400)));
    let request = || locks.lock("k").ttl(ms(400)).wait_forever();
    for end in join_all((0..4).map(|_| timeout(SOON * 6, request()))).await {
        let error = end.expect("the call ends").unwrap_err();
        assert!(error.to_string().contains("the lease of 400ms had run out"), "{error}");
    }
}
