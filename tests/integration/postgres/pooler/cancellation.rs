//! Cancelling the statement of a connection that is given up.

use std::net::SocketAddr;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use harness::{Certificates, Mode, PgBouncer, Proxy};
use lock_runtime::{LockManager, postgres};
use tokio::join;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::postgres::{client, count, prepare, until, url_through};
use crate::support::{PATIENCE, connect, ms, patient, take_turn, wait_until};

/// The code that marks a `CancelRequest`.
const CANCEL_REQUEST: [u8; 4] = 80_877_102_u32.to_be_bytes();

/// Starts a pooler, and returns it with a URL that has this `sslmode`.
async fn start_pooler(server: SocketAddr, ssl_mode: &str) -> (PgBouncer, String) {
    let pooler = PgBouncer::start_with_tls(server, &Certificates::generate()).await;
    let url = format!("{}?sslmode={ssl_mode}", pooler.url());
    (pooler, url)
}

/// Returns a manager whose only statement hangs, and no longer has a caller.
async fn with_hanging_statement(url: String, owner: &Client) -> LockManager {
    const HANGING: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    let locks = patient().connect(url).await.unwrap();
    owner.batch_execute("BEGIN; LOCK TABLE lock_runtime.waiter").await.unwrap();
    tokio::select! {
        waiters = locks.waiters("k") => panic!("{waiters:?}"),
        () = until(owner, HANGING, 1) => {}
    }
    locks
}

async fn until_manager_has_left(pooler: &PgBouncer) {
    let console = client(&pooler.console_url()).await;
    let is_of_manager = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => {
            row.get("database") == Some("postgres") && row.get("state") == Some("active")
        }
        _ => false,
    };
    let has_left =
        async || !console.simple_query("SHOW CLIENTS").await.unwrap().iter().any(is_of_manager);
    wait_until("the manager has closed its connections", has_left).await;
}

/// A backend that waits for a standby does not notice that the pooler has closed its connection. The pooler opens
/// another, so each silent connection would use up one of the server's.
#[tokio::test]
async fn frees_a_backend_that_waits_for_the_standby() {
    const STUCK: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let run = async |ssl_mode| {
        let absent = "ALTER SYSTEM SET synchronous_standby_names = 'absent'";
        let (mut server, _) = prepare(&[postgres::SCHEMA, absent]).await;
        server.restart().await;
        let (pooler, url) = start_pooler(server.addr(), ssl_mode).await;
        let owner = client(&server.url()).await;
        let locks = LockManager::builder().connect_lazy(url).unwrap();

        // These make one batch of two transactions, each of which waits for the standby.
        let requests = [locks.lock("a").shared(), locks.lock("b")];
        let call =
            tokio::spawn(join_all(requests.map(|request| request.wait_forever().into_future())));
        let stuck = format!("SELECT count(*) {STUCK}");
        wait_until("a commit waits", async || count(&owner, &stuck).await > 0).await;
        let first = format!("SELECT pid::bigint {STUCK} ORDER BY state_change LIMIT 1");
        let first = count(&owner, &first).await;

        until(&owner, &format!("{stuck} AND pid = {first}"), 0).await;
        call.abort();
        patient().connect(pooler.url()).await.expect("the pooler has survived the cancellation");
        // The servers stay until both runs have ended. Dropping them can block the only thread for seconds, and the
        // manager of the other run has just one second for its cancellations.
        (server, pooler)
    };
    join!(run("disable"), run("require"));
}

/// PgBouncer 1.18.0 crashes if the client of a cancellation has gone by the time that the server reacts.
#[tokio::test]
async fn keeps_a_cancellation_open_while_the_server_stalls() {
    let run = async |ssl_mode| {
        let (server, owner) = prepare(&[postgres::SCHEMA]).await;
        let proxy = Proxy::start(server.addr());
        let (pooler, url) = start_pooler(proxy.addr(), ssl_mode).await;
        let locks = with_hanging_statement(url, &owner).await;
        // The pooler does not learn that the server has closed this connection.
        proxy.lose_reply_to(CANCEL_REQUEST);
        let is_passed_on = proxy.until_sent(CANCEL_REQUEST);

        locks.shutdown_within(PATIENCE).await;

        is_passed_on.await;
        until_manager_has_left(&pooler).await;
        proxy.to_client(Mode::Pass);
        pooler.process().line_matching("successfully sent cancel request", PATIENCE).await;
        owner.batch_execute("ROLLBACK").await.unwrap();
        take_turn(connect(pooler.url()).await.lock("k")).await;
        (server, pooler) // dropping them here would stall the other run
    };
    join!(run("disable"), run("require"));
}

#[tokio::test]
async fn resets_the_connection_if_a_cancellation_cannot_connect() {
    let (server, owner) = prepare(&[postgres::SCHEMA]).await;
    let pooler = PgBouncer::start(&server).await;
    let proxy = Proxy::start(pooler.addr());
    let locks = with_hanging_statement(url_through(&proxy), &owner).await;
    proxy.refuse();

    locks.shutdown_within(PATIENCE).await;

    until_manager_has_left(&pooler).await;
}

/// The cancellation would stay pending, and PgBouncer 1.18.0 would crash if the process exited before the server is
/// back. This covers the connection that was in use, and the handshakes of its replacements.
#[tokio::test]
async fn sends_no_cancellation_to_a_server_that_does_not_react() {
    let (server, _) = prepare(&[postgres::SCHEMA]).await;
    let pooler = PgBouncer::start(&server).await;
    let proxy = Proxy::start(pooler.addr());
    // A silent connection is given up after ten timeouts.
    let locks = LockManager::builder().timeout(ms(300)).connect_lazy(url_through(&proxy)).unwrap();
    let is_connected = async || locks.holder("k").await.is_ok();
    wait_until("the manager has connected", is_connected).await;

    server.pause();
    let (cancellation, before) = (proxy.until_sent(CANCEL_REQUEST), proxy.connections());
    while proxy.connections() < before + 15 {
        locks.holder("k").await.unwrap_err();
    }

    assert!(cancellation.now_or_never().is_none());
}
