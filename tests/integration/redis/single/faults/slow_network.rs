//! A network that is slow in relation to the ttl of a lock.

use std::time::Duration;

use futures_util::future::join_all;
use harness::Mode;
use lock_runtime::{LockError, LockGuard};
use tokio::time::timeout;

use crate::support::{
    LONG, RENEWED_TTL, SHORTLY, assert_stopped_at_deadline, ms, next_renewal, setup_with_proxy,
    wait_until_absent, words,
};

#[tokio::test]
async fn meets_deadlines_when_replies_take_a_fifth_of_the_ttl() {
    let (server, proxy, locks, _) = setup_with_proxy(LONG).await;
    let log = server.log();
    proxy.both_ways(Mode::Delay(ms(800)));
    let requests = (0..4).map(|n| locks.lock(format!("f30:{n}")).ttl(ms(8_000)).into_future());
    let guards: Vec<_> = join_all(requests).await.into_iter().map(Result::unwrap).collect();
    join_all(guards.iter().map(async |guard| {
        for _ in 0..3 {
            next_renewal(&guard.lease()).await;
        }
    }))
    .await;
    proxy.both_ways(Mode::Pass);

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
async fn keeps_a_slow_connection() {
    let (_server, proxy, locks, _) = setup_with_proxy(LONG).await;
    // A renewal counts as lost a quarter of a round trip after its reply was due. That margin has to exceed the half
    // second for which a busy machine may stop this test.
    proxy.both_ways(Mode::Delay(ms(1_400)));
    let requests = (0..4).map(|n| locks.lock(format!("f30:{n}")).ttl(ms(14_000)).into_future());
    let guards: Vec<_> = join_all(requests).await.into_iter().map(Result::unwrap).collect();
    let lease = guards[0].lease();
    next_renewal(&lease).await; // the first slow renewal might be lost
    let connections = proxy.connections();
    // Opening a connection takes several round trips here, so a shorter look could miss the next one.
    for _ in 0..5 {
        next_renewal(&lease).await;
    }
    assert_eq!(proxy.connections(), connections);
    assert!(guards.iter().all(|guard| !guard.is_lost()));
}

/// Each round trip takes two fifths of the validity of the lease.
#[tokio::test]
async fn keeps_a_lock_when_replies_take_long() {
    let (_server, proxy, locks, _) = setup_with_proxy(LONG).await;
    let warm = locks.lock("warm").ttl(RENEWED_TTL).await.unwrap();
    next_renewal(&warm.lease()).await; // the connection for renewals is open
    warm.release().await.unwrap();
    proxy.to_client(Mode::Delay(ms(2_200)));
    let guard = locks.lock("k").ttl(ms(6_000)).await.unwrap();
    next_renewal(&guard.lease()).await;
    next_renewal(&guard.lease()).await;
    proxy.to_client(Mode::Pass);
    guard.release().await.unwrap();
}

/// The reply to the only renewal is late, but the server counts from the request.
#[tokio::test]
async fn counts_a_renewed_lease_from_the_request() {
    const TTL: Duration = ms(6_000);
    const DELAY: Duration = ms(1_000);
    let (_server, proxy, locks, _) = setup_with_proxy(LONG).await;
    proxy.to_client(Mode::Delay(DELAY));
    let guard = locks.lock("k").ttl(TTL).await.unwrap();
    next_renewal(&guard.lease()).await;
    proxy.to_server(Mode::Lose);

    let left = guard.remaining();
    assert!(left + DELAY < TTL, "the lease outlasts its key: {left:?}");
    assert_stopped_at_deadline(&guard).await;
}

#[tokio::test]
async fn reports_replies_slower_than_the_ttl() {
    let (server, proxy, locks, mut redis) = setup_with_proxy(LONG).await;
    let log = server.log();
    proxy.to_client(Mode::Delay(ms(400)));
    let request = || locks.lock("f31").ttl(ms(400));
    for request in [request(), request().wait(LONG), request().wait_forever()] {
        let error = timeout(SHORTLY * 2, request).await.expect("the call ends").unwrap_err();

        assert!(matches!(error, LockError::Unavailable { .. }), "{error}");
        assert!(error.to_string().contains("the lease of 400ms had run out"), "{error}");
        wait_until_absent(&mut redis, "f31", SHORTLY).await;
    }
    assert!(words(&log, "f31").len() >= 3, "each attempt has a token of its own");

    proxy.to_client(Mode::Pass);
    locks.lock("f31").wait(SHORTLY).await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn ends_an_endless_wait_when_replies_exceed_the_ttl() {
    let (_server, proxy, locks, _) = setup_with_proxy(LONG).await;
    proxy.to_client(Mode::Delay(ms(400)));
    let request = || locks.lock("k").ttl(ms(400)).wait_forever();
    for end in join_all((0..4).map(|_| timeout(SHORTLY * 6, request()))).await {
        let error = end.expect("the call ends").unwrap_err();
        assert!(error.to_string().contains("the lease of 400ms had run out"), "{error}");
    }
}
