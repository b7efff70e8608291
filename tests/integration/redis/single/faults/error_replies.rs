//! A server that replies with errors.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::{pending, ready};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use futures_util::future::join_all;
use harness::{Entry, Proxy, Server, eventually, run};
use lock_runtime::{LockError, LockManager, LossCause};
use redis::AsyncTypedCommands;
use redis::aio::MultiplexedConnection;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::support::{
    Capture, EXPIRING_TTL, LONG, RENEWED_TTL, SHORTLY, TIMEOUT, assert_fails,
    assert_stopped_at_deadline, connect_with_timeout, count_keys, fails_at_once, ms, next_renewal,
    setup, unprefixed, wait_for_waiters, wait_until_absent,
};

/// Checks a held lock and other calls while a server refuses requests for a while.
///
/// `all` means that renewals and releases are refused as well.
async fn refuses_for_a_while(
    server: &Server,
    locks: &LockManager,
    redis: &mut MultiplexedConnection,
    [begin, end]: [&str; 2],
    code: &str,
    all: bool,
) {
    let log = server.log();
    let held = locks.lock("held").ttl(ms(6_000)).await.unwrap();
    let quick = locks.lock("quick").await.unwrap();
    run(redis, begin).await;

    let error = locks.lock("other").await.unwrap_err();
    assert!(error.is_unavailable() && has_code(&error, code), "{error}");
    match quick.release().await {
        Ok(()) => assert!(!all),
        Err(error) => assert!(all && error.is_unavailable(), "{error}"),
    }
    // Sent by hash and then in full: the second one is executed or refused in any case.
    let renewals = Cell::new(0);
    let renewal_in_full = |entry: &Entry| {
        let renewal = entry.name().starts_with("EVAL") && entry.has("held");
        renewals.set(renewals.get() + u32::from(renewal));
        renewals.get() == 2
    };
    held.run(log.wait_for(renewal_in_full, LONG)).await.unwrap();
    run(redis, end).await;
    held.run(eventually("the lease is renewed", SHORTLY, async || held.remaining() > ms(3_000)))
        .await
        .unwrap();
    held.release().await.unwrap();

    wait_until_absent(redis, "quick", SHORTLY).await; // the refused release is repeated
    locks.lock("other").await.unwrap().release().await.unwrap();
}

/// Returns whether the text contains the error code, ignoring case.
fn has_code(error: &LockError, code: &str) -> bool {
    error.to_string().to_uppercase().contains(code)
}

#[tokio::test]
async fn keeps_held_locks_on_a_full_server() {
    let (server, locks, mut redis) = setup().await;
    let change = ["CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"];
    refuses_for_a_while(&server, &locks, &mut redis, change, "OOM", false).await;
}

#[tokio::test]
async fn keeps_held_locks_while_a_server_cannot_save() {
    let (server, locks, mut redis) = setup().await;
    std::fs::create_dir(server.dir().join("dump.rdb")).unwrap();
    run(&mut redis, "CONFIG SET stop-writes-on-bgsave-error no").await;
    let save = ["SET", "save", "3600 1"];
    redis::cmd("CONFIG").arg(&save).exec_async(&mut redis).await.unwrap();
    redis::cmd("BGSAVE").exec_async(&mut redis).await.unwrap();
    eventually("the snapshot has failed", SHORTLY, async || {
        let info: String = redis::cmd("INFO").query_async(&mut redis).await.unwrap();
        info.contains("rdb_last_bgsave_status:err")
    })
    .await;
    let change =
        ["CONFIG SET stop-writes-on-bgsave-error yes", "CONFIG SET stop-writes-on-bgsave-error no"];
    refuses_for_a_while(&server, &locks, &mut redis, change, "MISCONF", true).await;
}

#[tokio::test]
async fn keeps_held_locks_while_replicas_are_missing() {
    let (server, locks, mut redis) = setup().await;
    let change = ["CONFIG SET min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0"];
    refuses_for_a_while(&server, &locks, &mut redis, change, "NOREPLICAS", true).await;
}

#[tokio::test]
async fn keeps_held_locks_while_a_server_is_read_only() {
    let (server, locks, mut redis) = setup().await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let follow = format!("REPLICAOF 127.0.0.1 {}", silent.local_addr().unwrap().port());
    let change = [&follow, "REPLICAOF NO ONE"];
    refuses_for_a_while(&server, &locks, &mut redis, change, "READONLY", true).await;
}

/// A fenced lock is taken by a script, whose error has another form before Redis 7.
#[tokio::test]
async fn follows_a_name_to_another_server() {
    for is_fenced in [false, true] {
        let (server, other) = (Server::start().await, Server::start().await);
        let name = Proxy::start(server.addr());
        let locks = unprefixed().connect(name.url()).await.unwrap();
        locks.lock("k").await.unwrap().release().await.unwrap();
        name.redirect_to(other.addr()); // open connections stay
        let demote = format!("REPLICAOF 127.0.0.1 {}", other.port());
        run(&mut server.connection().await, &demote).await;
        let request = locks.lock("k").wait(SHORTLY);
        let guard = if is_fenced { request.fenced() } else { request }.await.unwrap();
        assert!(other.connection().await.exists("k").await.unwrap());
        guard.release().await.unwrap();
    }
}

/// As behind a load balancer after a failover: the old master has lost its replicas, and is demoted only later.
#[tokio::test]
async fn follows_a_name_away_from_a_master_without_replicas() {
    let (server, other) = (Server::start().await, Server::start().await);
    let name = Proxy::start(server.addr());
    let locks = unprefixed().connect(name.url()).await.unwrap();
    name.redirect_to(other.addr()); // open connections stay
    run(&mut server.connection().await, "CONFIG SET min-replicas-to-write 1").await;

    let guard = locks.lock("k").wait(SHORTLY).await.unwrap();

    assert!(other.connection().await.exists("k").await.unwrap());
    guard.release().await.unwrap();
}

/// Makes calls until one has got `NOREPLICAS` and has asked for a new connection, which the server has rejected.
async fn fail_to_move(locks: &LockManager, redis: &mut MultiplexedConnection) {
    let mut rejected = async || {
        let info: redis::InfoDict = redis::cmd("INFO").query_async(redis).await.unwrap();
        info.get::<u64>("rejected_connections").unwrap()
    };
    let before = rejected().await;
    // One rejection may be that of the manager's thread.
    while rejected().await < before + 3 {
        let error = locks.lock("refused").await.unwrap_err();
        assert!(has_code(&error, "NOREPLICAS"), "{error}");
        sleep(ms(50)).await;
    }
}

/// Waits until the manager's thread probes the server, and returns the id of its connection.
async fn connection_of_thread(redis: &mut MultiplexedConnection) -> String {
    let mut id = None;
    eventually("the manager's thread probes the server", LONG, async || {
        let clients: String = redis::cmd("CLIENT").arg("LIST").query_async(redis).await.unwrap();
        let probing = clients.lines().find(|client| client.contains(" cmd=ping "));
        id = probing.and_then(|client| client.split([' ', '=']).nth(1)).map(str::to_owned);
        id.is_some()
    })
    .await;
    id.unwrap()
}

#[tokio::test]
async fn keeps_its_connections_to_a_full_master_without_replicas() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let held = locks.lock("held").ttl(ms(12_000)).await.unwrap();
    connection_of_thread(&mut redis).await;
    run(&mut redis, "CONFIG SET maxclients 1").await;
    run(&mut redis, "CONFIG SET min-replicas-to-write 1").await;

    fail_to_move(&locks, &mut redis).await;
    log.wait_for(|entry| entry.name().starts_with("EVAL") && entry.has("held"), LONG).await;
    run(&mut redis, "CONFIG SET min-replicas-to-write 0").await;

    locks.lock("k").await.unwrap().release().await.unwrap();
    held.run(eventually("the lease is renewed", LONG, async || held.remaining() > ms(8_000)))
        .await
        .unwrap();
    held.release().await.unwrap();
}

/// The manager's thread has no connection of its own, and the caller makes no further request.
#[tokio::test]
async fn renews_on_a_borrowed_connection_after_replicas_were_missing() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let held = locks.lock("held").ttl(ms(12_000)).await.unwrap();
    let id = connection_of_thread(&mut redis).await;
    run(&mut redis, "CONFIG SET maxclients 1").await;
    run(&mut redis, &format!("CLIENT KILL ID {id}")).await;
    run(&mut redis, "CONFIG SET min-replicas-to-write 1").await;

    log.wait_for(|entry| entry.name().starts_with("EVAL") && entry.has("held"), LONG).await;
    run(&mut redis, "CONFIG SET min-replicas-to-write 0").await;

    held.run(eventually("the lease is renewed", LONG, async || held.remaining() > ms(8_000)))
        .await
        .unwrap();
}

/// In the middle of a failover, a load balancer has no server to offer.
#[tokio::test]
async fn leaves_a_master_without_replicas_after_a_failed_try() {
    let (server, other) = (Server::start().await, Server::start().await);
    let (mut redis, name) = (server.connection().await, Proxy::start(server.addr()));
    let locks = connect_with_timeout(&name.url(), LONG).await;
    run(&mut redis, "CONFIG SET maxclients 1").await;
    run(&mut redis, "CONFIG SET min-replicas-to-write 1").await;
    fail_to_move(&locks, &mut redis).await;

    name.redirect_to(other.addr()); // open connections stay

    // Without a `wait`: each call has to be repeated on the new connection, and not only the first.
    let guards = join_all((0..20).map(|key| locks.lock(key.to_string()).into_future())).await;
    assert_eq!(count_keys(&mut other.connection().await).await, 20, "{guards:?}");
}

#[tokio::test]
async fn reconnects_once_a_second_to_a_master_without_replicas() {
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    let locks = connect_with_timeout(&proxy.url(), LONG).await;
    run(&mut server.connection().await, "CONFIG SET min-replicas-to-write 1").await;
    let (before, began) = (proxy.connections(), Instant::now());

    while proxy.connections() < before + 4 {
        let error = locks.lock("k").await.unwrap_err();
        assert!(error.is_unavailable() && has_code(&error, "NOREPLICAS"), "{error}");
        assert!(began.elapsed() < LONG, "the manager does not reconnect");
    }

    // The first of the four may be that of the manager's thread, and the second may follow at once.
    assert!(began.elapsed() >= ms(2_000), "{:?}", began.elapsed());
}

#[tokio::test]
async fn reports_a_demoted_server_until_its_promotion() {
    let (_server, locks, mut redis) = setup().await;
    let master = Server::start().await;
    locks.lock("k").await.unwrap().release().await.unwrap();

    run(&mut redis, &format!("REPLICAOF 127.0.0.1 {}", master.port())).await;
    let error = locks.lock("k").await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");

    let waiter = tokio::spawn(locks.lock("k").wait(ms(20_000)).into_future());
    sleep(ms(300)).await;
    assert!(!waiter.is_finished());
    run(&mut redis, "REPLICAOF NO ONE").await;
    waiter.await.unwrap().unwrap().release().await.unwrap();
    locks.lock("k").await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn finds_another_server_at_the_same_address() {
    let (mut server, locks, mut redis) = setup().await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let follow = format!("REPLICAOF 127.0.0.1 {}", silent.local_addr().unwrap().port());
    run(&mut redis, &follow).await;
    assert!(locks.lock("k").await.unwrap_err().is_unavailable());
    server.restart().await; // as a master
    locks.lock("k").await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn waits_for_a_server_that_loads_its_data() {
    let builder = Server::builder().config("loading-process-events-interval-bytes 1024");
    let mut server = builder.config("key-load-delay 7000").start().await;
    let locks = connect_with_timeout(&server.url(), SHORTLY).await;
    let mut redis = server.connection().await;
    for n in 0..300 {
        redis.set(format!("data{n}"), "x".repeat(1_000)).await.unwrap();
    }
    redis::cmd("SAVE").exec_async(&mut redis).await.unwrap();

    server.kill();
    let (granted, texts, ()) = tokio::join!(
        locks.lock("k").wait(ms(30_000)),
        async {
            let mut texts = Vec::new();
            while let Err(error) = locks.lock("impatient").await {
                assert!(error.is_unavailable(), "{error}");
                texts.push(error.to_string().to_uppercase());
                sleep(ms(20)).await;
            }
            texts
        },
        server.restart(),
    );
    granted.unwrap().release().await.unwrap();
    assert!(texts.iter().any(|text| text.contains("LOADING")), "{texts:#?}");
}

#[tokio::test]
async fn keeps_held_locks_while_a_script_hangs() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let server = Server::builder().config("busy-reply-threshold 100").start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    let (mut redis, mut hanging) = (server.connection().await, server.connection().await);
    let held = locks.lock("held").ttl(ms(6_000)).await.unwrap();
    sleep(ms(3_000)).await; // until shortly before the renewal, because the script takes a whole core
    let script = tokio::spawn(async move {
        let mut script = redis::cmd("EVAL");
        script.arg("while true do end").arg(0).query_async::<()>(&mut hanging).await
    });
    eventually("the server is busy", SHORTLY, async || redis.ping().await.is_err()).await;

    let error = locks.lock("k").await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    let is_refused = async || capture.has("held", "renewal failed, will be retried");
    eventually("a renewal is refused", SHORTLY * 2, is_refused).await;
    assert!(!script.is_finished(), "the script was killed");
    run(&mut redis, "SCRIPT KILL").await;
    assert!(script.await.unwrap().is_err());

    next_renewal(&held.lease()).await;
    held.release().await.unwrap();
    locks.lock("k").wait(SHORTLY).await.unwrap().release().await.unwrap();
}

const CREATE_USER: &str = "ACL SETUSER app on >pass ~* +@all";

#[tokio::test]
async fn keeps_open_connections_of_a_disabled_user() {
    let (server, _, mut redis) = setup().await;
    run(&mut redis, CREATE_USER).await;
    let locks = unprefixed().connect(server.url_as("app", "pass")).await.unwrap();

    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    let other = locks.lock("other").ttl(RENEWED_TTL).await.unwrap();
    next_renewal(&guard.lease()).await; // both connections are open
    run(&mut redis, "ACL SETUSER app off").await;
    next_renewal(&guard.lease()).await;
    guard.release().await.unwrap();
    other.release().await.unwrap();
    locks.lock("k").await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn reports_a_deleted_user_at_once() {
    let (server, _, mut redis) = setup().await;
    run(&mut redis, CREATE_USER).await;
    let locks = unprefixed().connect(server.url_as("app", "pass")).await.unwrap();
    let guard = locks.lock("held").ttl(RENEWED_TTL).await.unwrap();

    run(&mut redis, "ACL DELUSER app").await;

    let error = fails_at_once(locks.lock("k")).await;
    assert!(error.is_unavailable(), "{error}");

    assert!(!format!("{error} {error:?}").contains("pass@"), "{error:?}");
    assert!(!guard.is_lost(), "a refused renewal is no loss");
    assert_stopped_at_deadline(&guard).await;

    run(&mut redis, CREATE_USER).await;
    locks.lock("k").await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn reconnects_with_new_credentials() {
    let (server, _, mut redis) = setup().await;
    run(&mut redis, "ACL SETUSER app on >token1 ~* &* +@all").await;
    let number = Arc::new(AtomicU32::new(1));
    let provider = Arc::clone(&number);
    let provide = move || {
        let token = format!("token{}", provider.load(Ordering::Relaxed));
        async { Ok::<_, Infallible>(("app".to_owned(), token)) }
    };
    for protocol in ["resp2", "resp3"] {
        let url = format!("{}?protocol={protocol}", server.url_as("other", "expired"));
        let builder = unprefixed().credentials(provide.clone());
        let locks = builder.connect(url).await.unwrap();
        let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
        let next = number.fetch_add(1, Ordering::Relaxed) + 1;
        run(&mut redis, &format!("ACL SETUSER app resetpass >token{next}")).await;
        run(&mut redis, "CLIENT KILL USER app").await;
        locks.lock("other").wait(SHORTLY).await.unwrap().release().await.unwrap();
        next_renewal(&guard.lease()).await;
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn reports_missing_credentials_in_time() {
    type Login = Result<(String, String), io::Error>;
    let (server, _, _) = setup().await;
    let builder = unprefixed().connect_timeout(TIMEOUT);
    let silent = builder.clone().credentials(pending::<Login>).connect(server.url());
    let error = timeout(SHORTLY, silent).await.expect("connecting ends").unwrap_err().to_string();
    assert!(error.contains("the application did not provide credentials in time"), "{error}");
    let failing = || ready::<Login>(Err(io::Error::other("the vault is sealed")));
    let error = builder.credentials(failing).connect(server.url()).await.unwrap_err();
    assert!(error.to_string().contains("the vault is sealed"), "{error}");
}

#[tokio::test]
async fn reports_a_server_without_free_connections() {
    let server = Server::builder().config("maxclients 3").start().await;
    let mut connections = Vec::new();
    while connections.len() < 3 {
        connections.push(TcpStream::connect(server.addr()).await.unwrap());
    }
    let began = Instant::now();
    for options in ["", "/1", "?protocol=resp2", "/1?protocol=resp2"] {
        let error = unprefixed().connect(server.url() + options).await.unwrap_err();
        assert!(error.is_unavailable(), "{error}");
        assert!(error.to_string().contains(&server.addr().to_string()), "{error}");
        assert!(error.to_string().contains("max number of clients reached"), "{error}");
    }
    assert!(began.elapsed() < SHORTLY, "{:?}", began.elapsed());

    drop(connections);
    let connected = async || unprefixed().connect(server.url()).await.is_ok();
    eventually("a connection is free", SHORTLY, connected).await;
}

/// Returns a manager whose user has lost the permission for a command.
async fn connect_and_forbid(server: &Server, command: &str) -> LockManager {
    let mut redis = server.connection().await;
    run(&mut redis, "ACL SETUSER app reset on >pass ~* &* +@all").await;
    let locks = unprefixed().connect(server.url_as("app", "pass")).await.unwrap();
    run(&mut redis, &format!("ACL SETUSER app -{command}")).await;
    locks
}

#[tokio::test]
async fn names_a_missing_permission_of_a_script_at_once() {
    let (server, _, mut redis) = setup().await;
    let locks = connect_and_forbid(&server, "set").await;
    let error = fails_at_once(locks.lock("k")).await;
    assert!(error.is_unavailable() && has_code(&error, "PERMISSIONS"), "{error}");
    assert_eq!(count_keys(&mut redis).await, 0);
}

/// A failed script is not rolled back, so the lock is set after everything that may fail.
#[tokio::test]
async fn leaves_no_lock_when_a_script_fails_midway() {
    const COMMANDS: [&str; 9] =
        ["set", "get", "time", "exists", "pttl", "zrange", "zadd", "zrank", "hset"];
    let (server, holder, mut redis) = setup().await;
    let mut failed = Vec::new();
    for command in COMMANDS {
        let locks = connect_and_forbid(&server, command).await;
        let held = holder.lock("busy").await.unwrap();
        for key in ["free", "busy"] {
            match locks.lock(key).fenced().wait(ms(50)).await {
                Ok(guard) => drop(guard),
                Err(error) if error.is_busy() => {}
                Err(error) => {
                    assert!(error.is_unavailable() && has_code(&error, "PERMISSIONS"), "{error}");
                    failed.push((command, key));
                }
            }
        }
        held.release().await.unwrap();
        locks.shutdown_within(SHORTLY * 4).await;
        eventually("nothing is left", SHORTLY, async || count_keys(&mut redis).await == 0).await;
    }
    for command in ["set", "get", "time", "exists"] {
        assert!(failed.contains(&(command, "free")), "{failed:?}");
    }
}

#[tokio::test]
async fn names_a_missing_permission_to_read_the_lock() {
    let server = Server::start().await;
    let locks = connect_and_forbid(&server, "get").await;
    let error = locks.lock("k").fenced().await.unwrap_err();
    assert!(error.is_unavailable() && has_code(&error, "PERMISSIONS"), "{error}");
}

/// Without the permission, the holder cannot know whether it still owns the lease.
#[tokio::test]
async fn holds_until_the_deadline_without_read_permission() {
    let (server, _, mut redis) = setup().await;
    run(&mut redis, "ACL SETUSER app on >pass ~* &* +@all").await;
    let locks = unprefixed().connect(server.url_as("app", "pass")).await.unwrap();
    let guard = locks.lock("k").ttl(EXPIRING_TTL).await.unwrap();
    run(&mut redis, "ACL SETUSER app -get").await;
    assert_eq!(guard.lost().await, LossCause::Expired);
}

/// Without this permission, the hand-over leaves a key that never expires, so the release must not hide the error.
#[tokio::test]
async fn reports_a_hand_over_without_permission_to_set_an_expiry() {
    let (server, others, mut redis) = setup().await;
    run(&mut redis, "ACL SETUSER app on >pass ~* &* +@all").await;
    let locks = unprefixed().connect(server.url_as("app", "pass")).await.unwrap();
    let guard = locks.lock("k").await.unwrap();
    let _waiter = tokio::spawn(others.lock("k").wait(LONG).into_future());
    wait_for_waiters(&mut redis, "k", 1).await;

    run(&mut redis, "ACL SETUSER app -pexpire").await;

    assert_fails(guard.release().await, "permissions");
}
