//! PostgreSQL.

use harness::{Deployment, Layout};
use tokio_postgres::{NoTls, SimpleQueryMessage};

use crate::{Backend, Restrict, SOON, builder};

const UNFRIENDLY: &[&str] = &[
    "fsync=on",
    "commit_delay=2000",
    "commit_siblings=0",
    "synchronous_commit=off",
    "default_transaction_isolation=serializable",
    "idle_session_timeout=2s",
    "statement_timeout=10s",
    "standard_conforming_strings=off",
    "DateStyle=German",
    "TimeZone=Pacific/Chatham",
];

/// Tables on the search path that are named like those of the lock.
const NEIGHBOURS: &str = "
    CREATE TABLE lease AS SELECT * FROM (VALUES
        ('order:app-flat', 'private', now() + interval '1 day'),
        ('order:mail', 'private', now() - interval '1 day')) AS rows (key, token, expires_at);
    CREATE TABLE waiter AS TABLE lease;
    CREATE TABLE fence AS TABLE lease;
    GRANT ALL ON lease, waiter, fence TO PUBLIC";

/// One PostgreSQL server.
#[derive(Debug)]
pub struct Postgres(Deployment);

impl Postgres {
    /// Runs statements as the owner, and returns the first column of their rows.
    pub async fn query(&self, sql: &str) -> Vec<String> {
        let (client, connection) = tokio_postgres::connect(&self.url(), NoTls).await.unwrap();
        tokio::spawn(connection);
        let first = |message| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        };
        client.simple_query(sql).await.unwrap().into_iter().filter_map(first).collect()
    }

    /// Adds a user with the grant that the last release documents, and returns its URL. The schema has to exist.
    pub async fn add_user(&self) -> String {
        self.query(
            "CREATE ROLE app LOGIN;
             REVOKE TEMPORARY ON DATABASE postgres FROM PUBLIC;
             GRANT USAGE ON SCHEMA lock_runtime TO app",
        )
        .await;
        self.url().replace("postgres@", "app@")
    }
}

impl Backend for Postgres {
    const SCHEME: &'static str = "postgres";

    async fn start() -> Self {
        Self(Deployment::quick(Layout::Postgres).start().await)
    }

    fn servers(&self) -> &Deployment {
        &self.0
    }

    async fn stored(&self) -> Vec<String> {
        self.query(
            "SELECT key FROM lock_runtime.lease UNION SELECT key FROM lock_runtime.waiter
             UNION SELECT key FROM lock_runtime.member",
        )
        .await
    }
}

impl Restrict for Postgres {
    async fn start_unfriendly() -> Self {
        let store = Self(Deployment::quick(Layout::Postgres).config(UNFRIENDLY).start().await);
        store.query(NEIGHBOURS).await;
        store
    }

    async fn restrict(&self) -> String {
        // The owner creates the schema.
        builder().connect(self.url()).await.unwrap().shutdown_within(SOON * 2).await;
        self.add_user().await
    }

    async fn neighbours(&self) -> Vec<String> {
        let read = |table| format!("SELECT (xmin, {table})::text FROM {table} ORDER BY key;");
        self.query(&["lease", "waiter", "fence"].map(read).concat()).await
    }
}
