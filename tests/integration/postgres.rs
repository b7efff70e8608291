//! Locks in PostgreSQL.

mod check;
mod durability;
mod failover;
mod faults;
mod groups;
mod hand_over;
mod idle;
mod load;
mod mark_done;
mod mistakes;
mod one_connection;
mod pooler;
mod queue;
mod records;
mod row_locks;
mod settings;
mod setup;
mod transactions;
mod upgrades;
mod url_options;

use futures_util::future::join_all;
use harness::{Postgres, Proxy};
use lock_runtime::{Key, LockError, LockGuard, LockManager, LockRequest};
use tokio_postgres::{Client, NoTls};

use crate::support::{LONG_TTL, connect, take_turn, wait_until};

/// `postgres::SCHEMA` of the release with version 3.
const VERSION_3: &str = include_str!("postgres/version_3.sql");
/// `postgres::SCHEMA` of the release with version 5. Like that of version 3, this copy never changes.
const VERSION_5: &str = include_str!("postgres/version_5.sql");
/// The same for version 6.
const VERSION_6: &str = include_str!("postgres/version_6.sql");
/// The same for version 7.
const VERSION_7: &str = include_str!("postgres/version_7.sql");
const APP: &str = "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA lock_runtime TO app";
const LEASES: &str = "SELECT count(*) FROM lock_runtime.lease";
const MEMBERS: &str = "SELECT count(*) FROM lock_runtime.member";
const RECORDS: &str = "SELECT count(*) FROM lock_runtime.done";
const WAITERS: &str = "SELECT count(*) FROM lock_runtime.waiter";

/// Takes a lock with `once`, and records a success.
async fn run_once(locks: &LockManager, key: impl Into<Key>) -> Result<(), LockError> {
    let guard = locks.lock(key).once(LONG_TTL * 5).await?;
    guard.mark_done();
    guard.release().await
}

/// Starts a server and returns it with a manager that has used it.
async fn setup() -> (Postgres, LockManager) {
    let server = Postgres::start().await;
    let locks = connect(server.url()).await;
    take_turn(locks.lock("warm")).await;
    (server, locks)
}

/// Returns a connection of a test.
pub(crate) async fn client(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Returns the number in the only row of a query.
pub(crate) async fn count(client: &Client, query: &str) -> i64 {
    client.query_one(query, &[]).await.unwrap().get(0)
}

/// Makes the server refuse or accept writes. Open connections, including `owner`, get the setting a moment later.
pub(crate) async fn set_read_only(owner: &Client, is_read_only: bool) {
    let set = format!("ALTER SYSTEM SET default_transaction_read_only = {is_read_only}");
    owner.batch_execute(&set).await.unwrap();
    owner.batch_execute("SELECT pg_reload_conf()").await.unwrap();
}

/// Waits until a query returns this number.
async fn until(client: &Client, query: &str, expected: i64) {
    wait_until(query, async || count(client, query).await == expected).await;
}

/// Starts a server, runs statements as its superuser, and returns that connection.
async fn prepare(statements: &[&str]) -> (Postgres, Client) {
    let server = Postgres::start().await;
    let owner = client(&server.url()).await;
    for statement in statements {
        owner.batch_execute(statement).await.unwrap();
    }
    (server, owner)
}

fn url_as(server: &Postgres, user: &str) -> String {
    format!("postgres://{user}@{}/postgres", server.addr())
}

pub(crate) fn url_through(proxy: &Proxy) -> String {
    format!("postgres://postgres@{}/postgres", proxy.addr())
}

/// Takes locks at the same time, each in a task of its own.
async fn take_all(requests: impl Iterator<Item = LockRequest>) -> Vec<LockGuard> {
    let guards = join_all(requests.map(|request| tokio::spawn(request.into_future()))).await;
    guards.into_iter().map(|guard| guard.unwrap().unwrap()).collect()
}

async fn release_all(guards: Vec<LockGuard>) {
    for released in join_all(guards.into_iter().map(|guard| tokio::spawn(guard.release()))).await {
        released.unwrap().unwrap();
    }
}

/// Ends the backends of all managers, which makes them report their statistics.
async fn end_backends(owner: &Client) {
    let end = "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity \
               WHERE application_name LIKE 'lock-runtime:%'";
    owner.batch_execute(end).await.unwrap();
}
