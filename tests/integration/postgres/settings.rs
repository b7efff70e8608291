//! Roles, defaults and limits of the server.

use futures_util::future::join_all;
use harness::{PgBouncer, Postgres};
use lock_runtime::{LockError, LockManager, postgres};
use tokio_postgres::error::SqlState;

use super::{client, count, prepare, release_all, run_once, setup, take_all, url_as};
use crate::support::{PATIENCE, connect, ms, take_turn};

#[tokio::test]
async fn read_only_role_sees_locks_and_changes_none() {
    let (server, locks) = setup().await;
    let owner = client(&server.url()).await;
    owner.batch_execute("CREATE ROLE reader LOGIN IN ROLE pg_read_all_data").await.unwrap();
    let _guard = locks.lock("k").await.unwrap();
    let reader = client(&url_as(&server, "reader")).await;
    for call in [
        "release(key, token, NULL, true)",
        "leave(key, token, NULL, true, false)",
        "renew_all(ARRAY[key], ARRAY[token], '{0}', false)",
        "acquire_all(ARRAY[key], ARRAY[token], '{f}', '{0}', '{f}', '{NULL}', '', '0')",
        "hold(key, token)",
        "hand_over(key, NULL)",
        "next_fence(key)",
        "sweep('')",
        "acquire_members('{new}', '{a}', '{f}', '{1}', '{2}', '{1}', '')",
        "renew_members('{k}', '{a}', '{1}', false)",
        "release_members('{k}', '{a}', '{f}')",
        "put_member(key, 'a', 2, token, 1)",
        "write_records('{k}', '{1}')",
        "purge()",
        "flush()",
    ] {
        let statement = format!("SELECT lock_runtime.{call} FROM lock_runtime.lease");
        let error = reader.batch_execute(&statement).await.expect_err(call);
        assert_eq!(error.code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE), "{call}");
    }
    let reader = connect(url_as(&server, "reader")).await;
    assert_eq!(reader.list("").await.unwrap().len(), 1);
    assert_eq!(reader.inspect("k").await.unwrap().unwrap().members.unwrap(), []);
    assert_eq!(reader.record("k").await.unwrap(), None);
    assert_eq!(reader.records("").await.unwrap(), []);

    let grant = "CREATE ROLE apps ROLE reader; GRANT USAGE ON SCHEMA lock_runtime TO apps";
    owner.batch_execute(grant).await.unwrap();
    take_turn(reader.lock("other")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runs_as_read_committed_whatever_the_default_is() {
    let (server, _) = prepare(&[
        postgres::SCHEMA,
        "ALTER ROLE postgres SET default_transaction_isolation = serializable",
        "ALTER TABLE lock_runtime.lease \
         ADD CHECK (current_setting('transaction_isolation') = 'read committed')",
    ])
    .await;
    let pooler = PgBouncer::start(&server).await;
    for url in [server.url(), pooler.url()] {
        let locks = connect(&url).await;
        release_all(take_all((0..300).map(|n| locks.lock(format!("k{n}")).fenced())).await).await;
        let default =
            "SELECT count(*) WHERE current_setting('transaction_isolation') = 'serializable'";
        assert_eq!(count(&client(&url).await, default).await, 1);
    }
}

/// The planner adds a huge cost to a plan that it was told to avoid, and the server compiles each costly statement.
#[tokio::test]
async fn compiles_no_statement_when_nested_loops_are_off() {
    let server = Postgres::start_with(&[
        "enable_nestloop=off",
        "shared_preload_libraries=pg_stat_statements",
        "pg_stat_statements.track=all",
    ])
    .await;
    let owner = client(&server.url()).await;
    owner.batch_execute(postgres::SCHEMA).await.unwrap();
    let reset = "CREATE EXTENSION pg_stat_statements; SELECT pg_stat_statements_reset()";
    owner.batch_execute(reset).await.unwrap();
    let locks = LockManager::builder().timeout(PATIENCE).connect(server.url()).await.unwrap();
    for request in [locks.lock("k").fenced(), locks.lock("k").permits(2)] {
        let guard = request.await.unwrap();
        assert!(locks.lock("k").wait(ms(50)).await.unwrap_err().is_busy());
        assert_eq!(locks.list("").await.unwrap().len(), 1);
        assert!(locks.inspect("k").await.unwrap().is_some());
        guard.release().await.unwrap();
    }
    run_once(&locks, "k").await.unwrap();
    owner.batch_execute("SELECT lock_runtime.renew_all('{k}', '{a}', '{1}', false)").await.unwrap();
    let compiled = "SELECT string_agg(query, '; ') FROM pg_stat_statements WHERE jit_functions > 0";
    assert_eq!(owner.query_one(compiled, &[]).await.unwrap().get::<_, Option<&str>>(0), None);
}

/// Each look-up may wait for a row that a transaction keeps, so a large statement would outlast the timeout.
#[tokio::test]
async fn lists_in_statements_of_a_few_locks() {
    let server = Postgres::start_with(&["shared_preload_libraries=pg_stat_statements"]).await;
    let locks = LockManager::builder().timeout(PATIENCE).connect(server.url()).await.unwrap();
    let owner = client(&server.url()).await;
    let fill = "CREATE EXTENSION pg_stat_statements; INSERT INTO lock_runtime.lease (key, token, expires_at) \
                SELECT n, n, now() + '1 hour' FROM generate_series(1, 640) AS n";
    owner.batch_execute(fill).await.unwrap();

    assert_eq!(locks.list("").await.unwrap().len(), 640);

    let calls = "SELECT sum(calls)::bigint FROM pg_stat_statements WHERE query LIKE 'SELECT claimant%inspect(%'";
    let calls = count(&owner, calls).await;
    assert!((40..640).contains(&calls), "{calls}");
}

#[tokio::test]
async fn leaves_no_subscription_on_pooled_connections() {
    let server = Postgres::start().await;
    let pooler = PgBouncer::start(&server).await;
    let locks = connect(pooler.url()).await;
    let _guard = locks.lock("k").await.unwrap();
    assert!(locks.lock("k").wait(ms(1_500)).await.unwrap_err().is_busy());
    let mut transactions = Vec::new();
    for _ in 0..6 {
        let session = client(&pooler.url()).await;
        session.batch_execute("BEGIN").await.unwrap();
        assert_eq!(count(&session, "SELECT count(*) FROM pg_listening_channels()").await, 0);
        transactions.push(session);
    }
}

#[tokio::test]
async fn refuses_only_the_keys_that_the_database_cannot_keep() {
    let (server, _) = prepare(&["CREATE DATABASE latin ENCODING LATIN1 TEMPLATE template0"]).await;
    let url = format!("postgres://postgres@{}/latin", server.addr());
    let (locks, mut database) = (connect(&*url).await, client(&url).await);
    let random = |length| (0..length).map(|_| fastrand::alphanumeric()).collect::<String>();
    let keys = [
        ("é'\\\"{,}".to_owned(), None),
        ("a\0b".to_owned(), Some("NUL")),
        (random(2_684), None),
        (random(2_800), Some("2684 bytes")),
        ("k".repeat(4_000), None),
        ("🍺".to_owned(), Some("LATIN1")),
    ];
    let results = join_all(keys.iter().map(|(key, _)| locks.lock(key.clone()).into_future())).await;
    for ((key, limit), result) in keys.into_iter().zip(results) {
        if let Some(limit) = limit {
            let error = result.unwrap_err();
            assert!(matches!(error, LockError::InvalidKey { .. }), "{error}");
            assert!(error.to_string().contains(limit), "{error}");
            assert_eq!(locks.list(&key).await.unwrap(), []);
        } else {
            let (guard, transaction) = (result.unwrap(), database.transaction().await.unwrap());
            postgres::hold(&transaction, &guard.lease()).await.unwrap();
            assert!(locks.lock(key).wait(ms(100)).await.unwrap_err().is_busy());
        }
    }
}

#[tokio::test]
async fn takes_an_at_sign_as_part_of_the_login() {
    let (server, _) = prepare(&["CREATE ROLE \"app@srv\" LOGIN SUPERUSER"]).await;
    let url = url_as(&server, "nobody:p@Secret99") + "?hostaddr=127.0.0.1";
    let error = LockManager::connect(&*url).await.unwrap_err();
    assert!(!format!("{error} {error:?}").contains("Secret99"), "{error}");
    connect(url.replace("nobody", "app@srv")).await;
}
