//! The background tasks of a manager: what they log when they fail, and how they end.

mod closing;
mod failures;
mod panics;

use tokio_postgres::{Client, NoTls};

/// Returns a connection of the test to PostgreSQL.
async fn client(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Returns the number in the only row of a query.
async fn count(client: &Client, query: &str) -> i64 {
    client.query_one(query, &[]).await.unwrap().get(0)
}
