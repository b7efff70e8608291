//! A database with one free connection, which the callers get. None is left for the manager's thread.

use harness::without_runtime;
use lock_runtime::LossCause;

use super::{APP, prepare, url_as};
use crate::support::{RENEWED_TTL, connect, outlast_ttl};

#[tokio::test]
async fn renews_on_the_connection_of_a_caller_until_it_is_blocked() {
    let limit = "ALTER ROLE app CONNECTION LIMIT 1";
    let (server, _owner) = prepare(&[lock_runtime::postgres::SCHEMA, APP, limit]).await;
    let locks = connect(url_as(&server, "app")).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    outlast_ttl(&guard).await;

    // This wait blocks the runtime of that connection.
    assert_eq!(without_runtime(guard.lost()), LossCause::Expired);
}
