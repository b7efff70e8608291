//! Connecting to a database: permissions, poolers, and what is wrong with a URL.

use std::time::{Duration, Instant};

use harness::{PgBouncer, Postgres, Proxy};
use lock_runtime::store::StoreError;
use lock_runtime::{LockError, LockManager, postgres};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use super::{WAITERS, client, count, prepare, setup, until, url_as, url_through};
use crate::support::{
    LONG_TTL, PATIENCE, assert_fails, connect, ms, patient, take_turn, wait_until,
};

/// Takes a lock, and hands it over. Returns how long the hand-over took.
async fn exercise(locks: &LockManager) -> Duration {
    let guard = locks.lock("k").await.unwrap();
    let waiter = locks.lock("k").fenced().wait(PATIENCE).into_future();
    let (next, released) = tokio::join!(waiter, async {
        let waits = async || !locks.waiters("k").await.unwrap().unwrap().is_empty();
        wait_until("the request waits", waits).await;
        sleep(ms(200)).await;
        guard.release().await.unwrap();
        Instant::now()
    });
    let took = released.elapsed();
    next.unwrap().release().await.unwrap();
    took
}

#[tokio::test]
async fn names_the_schema_for_a_user_who_may_not_create_it() {
    let (server, owner) = prepare(&["CREATE ROLE app LOGIN"]).await;
    let url = url_as(&server, "app");
    let error = LockManager::connect(&*url).await.unwrap_err().to_string();
    assert!(error.contains("permission denied") && error.contains("postgres::SCHEMA"), "{error}");

    owner.batch_execute(postgres::SCHEMA).await.unwrap();
    assert_fails(LockManager::connect(&*url).await, "GRANT USAGE ON SCHEMA lock_runtime");
    owner.batch_execute("GRANT USAGE ON SCHEMA lock_runtime TO app").await.unwrap();
    exercise(&connect(url).await).await;
    owner.batch_execute(postgres::SCHEMA).await.expect("it can run again");
}

#[tokio::test]
async fn explains_why_a_database_cannot_be_used() {
    let server = Postgres::start_with(&["default_transaction_read_only=on"]).await;
    let url = server.url();
    for (url, problem) in [
        (url.clone(), "this server is a standby"),
        (format!("{}shop", url.trim_end_matches("postgres")), "check the name of the database"),
        (url.replace("//postgres@", "//nobody:s3cret@"), "check the user and the password"),
        (url.replace(&server.addr().port().to_string(), "1"), "refused"),
    ] {
        let error = LockManager::connect(&*url).await.unwrap_err();
        assert!(error.is_unavailable() && error.to_string().contains(problem), "{url}: {error}");
        assert!(!error.to_string().contains("s3cret"), "{error}");
        assert!(!error.to_string().contains("nobody"), "{error}");
    }
    for url in ["postgres://", "postgres://a@b/c?sslmod=require"] {
        let error = LockManager::connect(url).await.unwrap_err();
        assert!(matches!(error, LockError::NotConfigured { .. }), "{error}");
    }
}

#[tokio::test]
async fn reaches_the_last_of_many_hosts() {
    let server = Postgres::start().await;
    let address = server.addr().to_string();
    let closed = "127.0.0.1:1,".repeat(6);
    let url = server.url().replace(&address, &format!("{closed}{address}"));
    let locks = LockManager::connect(url).await.unwrap();
    take_turn(locks.lock("k")).await;
}

#[tokio::test]
async fn does_not_wait_for_an_address_that_does_not_reply() {
    let server = Postgres::start().await;
    let (address, port) = (server.addr().to_string(), server.addr().port());
    // A full queue of connections, so that the system ignores further ones.
    let silent = TcpSocket::new_v4().unwrap();
    silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let silent = silent.listen(0).unwrap();
    let silent_address = silent.local_addr().unwrap();
    let _queued = TcpStream::connect(silent_address).await.unwrap();

    let hosts = format!("a:{},b:{port}", silent_address.port());
    let url = server.url().replace(&address, &hosts) + "?hostaddr=127.0.0.1,127.0.0.1";
    LockManager::connect(url).await.unwrap();
    let url = server.url().replace(&address, &format!("{address},{silent_address}"));
    let url = format!("{}shop", url.trim_end_matches("postgres"));
    assert_fails(LockManager::connect(url).await, "check the name of the database");
}

/// Otherwise, a lock that cannot be held would be released until its ttl is over.
#[tokio::test]
async fn sends_nothing_to_a_pooler_without_a_database() {
    let server = Postgres::start().await;
    let pooler = PgBouncer::start(&server).await;
    server.kill();
    let locks = LockManager::builder().connect_lazy(pooler.url()).unwrap();
    let LockError::Unavailable { source, .. } = locks.lock("k").await.unwrap_err() else {
        panic!()
    };
    assert!(matches!(source, StoreError::NotExecuted(_)), "{source:?}");
}

#[tokio::test]
async fn refuses_a_schema_that_belongs_to_something_else() {
    let foreign = "CREATE SCHEMA lock_runtime; CREATE TABLE lock_runtime.lease (id integer)";
    let (server, _) = prepare(&[foreign]).await;
    assert_fails(LockManager::connect(server.url()).await, "is used for something else");
}

/// PgBouncer gives each statement another connection, and passes no notifications on.
#[tokio::test]
async fn works_behind_a_pooler_in_transaction_mode() {
    let (server, _locks) = setup().await;
    let pooler = PgBouncer::start(&server).await;
    let locks = connect(pooler.url()).await;
    exercise(&locks).await; // finds out that no notifications arrive
    for _ in 0..3 {
        let took = exercise(&locks).await;
        assert!(took < ms(2_500), "{took:?}"); // a poll every 100 ms, and not every five seconds
    }

    let builder = patient().notifications(server.url());
    let locks = builder.connect(pooler.url()).await.unwrap();
    exercise(&locks).await;
    let owner = client(&server.url()).await;
    let listening = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'LISTEN%'";
    wait_until("it listens", async || count(&owner, listening).await > 0).await;
}

/// A short process may end while its manager is connecting. If PgBouncer takes the backend for idle then, the next
/// client waits for our statement, and gets its reply.
#[tokio::test]
async fn leaves_no_statement_behind_for_the_next_client_of_a_pooler() {
    let (server, _locks) = setup().await;
    let (pooler, owner) = (PgBouncer::start(&server).await, client(&server.url()).await);
    let hanging = "CREATE OR REPLACE FUNCTION lock_runtime.version() RETURNS integer \
                   LANGUAGE sql AS 'SELECT 7 FROM pg_sleep(600)'";
    owner.batch_execute(hanging).await.unwrap();
    let proxy = Proxy::start(pooler.addr());
    let is_hanging = async || {
        count(&owner, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'").await
            > 0
    };
    tokio::select! {
        connected = patient().connect(url_through(&proxy)) => panic!("{connected:?}"),
        () = wait_until("the handshake hangs", is_hanging) => proxy.cut(),
    }

    let next = client(&pooler.url()).await;
    let rows = timeout(PATIENCE, next.query_typed("SELECT 42", &[])).await;

    assert_eq!(rows.expect("the backend is idle").unwrap()[0].get::<_, i32>(0), 42);
}

#[tokio::test]
async fn works_for_a_role_that_may_not_read_the_settings() {
    let (server, _) = prepare(&[
        "CREATE ROLE app LOGIN",
        "GRANT CREATE ON DATABASE postgres TO app",
        "REVOKE SELECT ON pg_settings FROM PUBLIC",
    ])
    .await;
    exercise(&connect(url_as(&server, "app")).await).await;
}

/// Whatever the number of locks and waiters.
#[tokio::test]
async fn uses_three_connections_for_hundreds_of_waiters() {
    let (server, locks) = setup().await;
    let owner = client(&server.url()).await;
    let key = |n| format!("k{}", n / 60);
    let guard = locks.lock_all((0..300).step_by(60).map(key)).await.unwrap();
    let waiting: Vec<_> =
        (0..300).map(|n| tokio::spawn(locks.lock(key(n)).wait(LONG_TTL).into_future())).collect();
    until(&owner, WAITERS, 300).await;
    let connections =
        "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'lock-runtime:%'";
    assert!(count(&owner, connections).await <= 3);
    guard.release().await.unwrap();
    for next in waiting {
        next.await.unwrap().unwrap().release().await.unwrap();
    }
    assert_eq!(count(&owner, WAITERS).await, 0);
}

#[tokio::test]
async fn shows_the_address_of_a_holder() {
    let (_server, locks) = setup().await;
    let _held = locks.lock("order:42").await.unwrap();
    let address = locks.inspect("order:42").await.unwrap().unwrap().address;
    assert!(
        address.as_ref().is_some_and(|address| address.starts_with("127.0.0.1:")),
        "{address:?}"
    );
}
