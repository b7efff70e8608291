//! When the pooler closes a connection, the errors of its requests say why.

use contract::internal::Options;
use futures_util::future::join_all;
use harness::{PgBouncer, Postgres};
use lock_runtime::Key;

use super::command;
use crate::postgres::client;
use crate::support::{PATIENCE, assert_fails, connect};

#[tokio::test]
async fn names_statement_mode_as_the_reason_for_a_failed_call() {
    let server = Postgres::start().await;
    let pooler = PgBouncer::start(&server).await;
    command(&pooler, "SET pool_mode = 'statement'").await;

    let result = connect(pooler.url()).await.lock("k").await;

    assert_fails(result, "transaction blocks not allowed");
}

/// The test calls the store itself, because a manager would repeat the requests on a new connection.
#[tokio::test]
async fn gives_the_reason_to_each_transaction_of_a_batch() {
    let server = Postgres::start().await;
    let pooler = PgBouncer::start(&server).await;
    command(&pooler, "SET default_pool_size = 1").await;
    let store = lock_runtime_postgres::open(&pooler.url(), &Options::new(PATIENCE)).unwrap();
    store.verify().await.unwrap();
    let application = client(&pooler.url()).await;
    application.batch_execute("BEGIN").await.unwrap(); // keeps the only backend
    command(&pooler, "SET query_wait_timeout = 1").await;
    let keys = ["a", "b", "c"].map(Key::from);

    for holder in join_all(keys.iter().map(|key| store.holder(key))).await {
        let error = holder.unwrap_err();
        assert!(error.to_string().contains("query_wait_timeout"), "{error}");
        assert!(error.may_have_run(), "{error:?}");
    }
}
