//! A server that is unreachable or does not reply.

use std::cell::Cell;
use std::time::Instant;

use futures_util::future::join_all;
use harness::{Entry, Mode, Server, run};
use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::time::{sleep, timeout};

use crate::support::{
    AT_ONCE, EXPIRING_TTL, LONG, RENEWED_TTL, SHORTLY, TIMEOUT, assert_stopped_at_deadline,
    clients, connect_with_timeout, is_renewal, kill_clients, ms, next_renewal, pttl, setup,
    setup_with_proxy, unprefixed, wait_for_waiters,
};

#[redis_lock(key = "order:<id>", ttl = "5s", manager = locks)]
async fn count(locks: &LockManager, id: u64, runs: &Cell<u32>) -> Result<(), LockError> {
    runs.set(runs.get() + 1);
    Ok(())
}

/// Returns the error of a call that cannot reach its server, after checking that it came before five timeouts
/// and that the body did not run.
async fn refused(locks: &LockManager) -> LockError {
    let runs = Cell::new(0);

    let error =
        timeout(TIMEOUT * 5, count(locks, 42, &runs)).await.expect("the call ends").unwrap_err();

    assert_eq!(runs.get(), 0);
    assert!(error.is_unavailable(), "{error}");
    assert!(error.to_string().contains(r#""order:42""#), "{error}");
    error
}

#[tokio::test]
async fn runs_no_body_when_no_server_listens() {
    let server = Server::start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    server.kill();
    let error = refused(&locks).await;
    assert!(error.to_string().contains(&server.addr().to_string()), "{error}");
}

#[tokio::test]
async fn runs_no_body_with_a_wrong_password() {
    let server = Server::builder().password("secret").start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    let mut redis = server.connection().await;
    run(&mut redis, "CONFIG SET requirepass other").await;
    kill_clients(&mut redis).await;
    let error = refused(&locks).await;
    assert!(!format!("{error} {error:?}").contains("secret"));
}

#[tokio::test]
async fn runs_no_body_when_every_command_fails() {
    let (server, _, mut redis) = setup().await;
    run(&mut redis, "ACL SETUSER app on >pass ~* +@all").await;
    let locks = unprefixed().connect(server.url_as("app", "pass")).await.unwrap();
    run(&mut redis, "ACL SETUSER app -@all").await;
    let error = refused(&locks).await;
    assert!(error.to_string().contains("no permission"), "{error}");
}

#[tokio::test]
async fn reports_a_paused_server_within_three_timeouts() {
    let server = Server::start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    server.pause();
    for _ in 0..3 {
        refused(&locks).await;
    }
    server.resume();
    let guard = locks.lock("order:42").fenced().wait(SHORTLY).await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn tolerates_five_timeouts_in_a_waiting_call() {
    let server = Server::start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    server.pause();
    let began = Instant::now();
    let error = locks.lock("k").fenced().wait(LONG).await.unwrap_err();
    let took = began.elapsed();
    assert!(error.is_unavailable(), "{error}");
    assert!(took >= TIMEOUT * 4 && took < TIMEOUT * 5 + AT_ONCE, "{took:?}");

    let waiter = locks.lock("k").fenced().wait(LONG);
    let (guard, ()) = tokio::join!(waiter, async {
        sleep(TIMEOUT * 2).await;
        server.resume();
    });
    guard.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn stops_a_body_at_its_deadline() {
    let server = Server::start().await;
    let locks = connect_with_timeout(&server.url(), LONG).await;
    let guard = locks.lock("k").fenced().ttl(EXPIRING_TTL).await.unwrap();
    server.pause();
    assert_stopped_at_deadline(&guard).await;

    server.resume();
    drop(guard);
    locks.lock("k").fenced().wait(SHORTLY).await.unwrap().release().await.unwrap();
}

/// The lock has expired when the server continues, and queued renewals do not restore it. The
/// holder has stopped at its own deadline.
#[tokio::test]
async fn reports_a_stall_longer_than_the_ttl_as_a_loss() {
    let server = Server::start().await;
    let locks = connect_with_timeout(&server.url(), LONG).await;
    let other = connect_with_timeout(&server.url(), LONG).await;
    let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
    let waiting = tokio::spawn(other.lock("k").fenced().wait(LONG).into_future());
    wait_for_waiters(&mut server.connection().await, "k", 1).await;
    next_renewal(&guard.lease()).await; // the connection for renewals is open
    let log = server.log();

    server.pause();
    tokio::join!(assert_stopped_at_deadline(&guard), sleep(RENEWED_TTL + ms(50)));
    assert!(!waiting.is_finished());
    server.resume();

    let next = waiting.await.unwrap().unwrap();
    assert!(next.fence().unwrap() > guard.fence().unwrap());
    log.wait_for(|entry| is_renewal(entry, "4000"), SHORTLY).await; // it has queued up
    next.run(sleep(ms(300))).await.unwrap();
    log.settle().await;
    let restored = |entry: &Entry| entry.is("PEXPIRE") && entry.args[2] == "4000";
    assert_eq!(log.count(restored), 0, "{:#?}", log.commands_on("k"));
    assert!(guard.release().await.unwrap_err().is_lost());
    next.release().await.unwrap();
}

#[tokio::test]
async fn renews_the_holder_while_a_call_waits() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
    let mut waiters = tokio::task::JoinSet::new();
    for _ in 0..10 {
        let request = locks.lock("k").fenced().ttl(RENEWED_TTL).wait(LONG);
        waiters.spawn(async { request.await.unwrap().release().await.unwrap() });
    }
    next_renewal(&guard.lease()).await;
    next_renewal(&guard.lease()).await;
    guard.release().await.unwrap();
    waiters.join_all().await;

    log.settle().await;
    let commands = log.commands_on("k");
    let deleted = commands.iter().position(|entry| entry.is("DEL")).unwrap();
    let renewed = commands[..deleted].iter().filter(|entry| entry.is("PEXPIRE"));
    assert!(renewed.clone().all(Entry::from_script) && renewed.count() >= 2);
    let clients = clients(&mut redis).await;
    assert!(clients.len() <= 2, "the callers' and the manager's own: {clients:#?}");
    assert_eq!(pttl(&mut redis, "k").await, -2);
}

#[tokio::test]
async fn replaces_killed_connections_without_an_error() {
    join_all(["", "?protocol=resp2"].map(async |query| {
        let server = Server::start().await;
        let url = format!("{}/{query}", server.url());
        let locks = unprefixed().timeout(SHORTLY).connect(url).await.unwrap();
        let guard = locks.lock("long").fenced().ttl(ms(6_000)).await.unwrap();
        let lease = guard.lease();
        // The first renewal opens a connection, which is killed before the second one.
        for (round, awaits_renewal) in [false, true, false, true].into_iter().enumerate() {
            let mut redis = server.connection().await;
            kill_clients(&mut redis).await;
            locks.lock(format!("k{round}")).fenced().await.unwrap().release().await.unwrap();
            if awaits_renewal {
                next_renewal(&lease).await;
            }
        }
        guard.release().await.unwrap();
    }))
    .await;
}

#[tokio::test]
async fn replaces_closed_idle_connections_without_an_error() {
    let server = Server::builder().config("timeout 1").start().await;
    join_all(["", "?protocol=resp2"].map(async |query| {
        let locks = unprefixed().connect(format!("{}/{query}", server.url())).await.unwrap();
        let key = format!("k{query}");
        let guard = locks.lock(&key).fenced().await.unwrap();
        sleep(ms(2_200)).await;
        let other = locks.lock(format!("other{query}")).fenced().await.unwrap();
        guard.release().await.unwrap();
        other.release().await.unwrap();
    }))
    .await;
}

#[tokio::test]
async fn releases_after_its_connection_was_killed() {
    for query in ["", "?protocol=resp2"] {
        let server = Server::start().await;
        let locks = unprefixed().connect(format!("{}/{query}", server.url())).await.unwrap();
        let mut redis = server.connection().await;
        let guard = locks.lock("k").fenced().await.unwrap();
        kill_clients(&mut redis).await;
        let released = guard.release().await;
        assert!(released.is_ok(), "{query}: {released:?}");
    }
}

#[tokio::test]
async fn leaves_a_connection_that_loses_all_packets() {
    let (_server, proxy, locks, _) = setup_with_proxy(TIMEOUT).await;
    let guard = locks.lock("held").fenced().ttl(RENEWED_TTL).await.unwrap();
    let before = proxy.connections();
    proxy.lose_reply_to("k1");
    let mut outcomes = Vec::new();
    for key in ["k1", "k2", "k3"] {
        outcomes.push(locks.lock(key).fenced().await.is_ok());
    }
    assert!(!outcomes[0] && outcomes[2], "{outcomes:?}");
    assert!(proxy.connections() > before);
    // Leases are renewed over their own connection.
    next_renewal(&guard.lease()).await;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn tolerates_a_network_outage_during_a_wait() {
    let (_server, proxy, locks, _) = setup_with_proxy(TIMEOUT).await;
    let (guard, ()) = tokio::join!(locks.lock("k").fenced().wait(ms(30_000)), async {
        proxy.both_ways(Mode::Hold);
        sleep(TIMEOUT * 2).await;
        proxy.both_ways(Mode::Pass);
    });
    guard.unwrap().release().await.unwrap();
}
