//! Locks in a table by hand, and advisory locks.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use sqlx::postgres::{PgAdvisoryLock, PgPool, PgPoolOptions};
use tokio_postgres::{Client, NoTls, Statement};

use super::lock::{Body, Call, Lock, token};

const TABLE: &str = "
    CREATE TABLE IF NOT EXISTS by_hand (key text PRIMARY KEY, token text NOT NULL, expires_at timestamptz NOT NULL)";
const TAKE: &str = "
    INSERT INTO by_hand AS lock VALUES ($1, $2, clock_timestamp() + interval '30 s')
    ON CONFLICT (key) DO UPDATE SET token = excluded.token, expires_at = excluded.expires_at
    WHERE lock.expires_at <= clock_timestamp()
    RETURNING 1";
const FREE: &str = "DELETE FROM by_hand WHERE key = $1 AND token = $2";

/// The usual size of a service's pool.
const CONNECTIONS: usize = 10;

/// Sends each call over the connection with the fewest calls. Unlike a pool, it never waits for a free one.
pub(super) struct Raw {
    connections: Vec<Arc<Connection>>,
}

struct Connection {
    client: Client,
    take: Statement,
    free: Statement,
}

impl Raw {
    pub(super) async fn connect(url: &str) -> Result<Self> {
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
            tokio::spawn(connection);
            client.batch_execute(TABLE).await?;
            let (take, free) = (client.prepare(TAKE).await?, client.prepare(FREE).await?);
            connections.push(Arc::new(Connection { client, take, free }));
        }
        Ok(Self { connections })
    }
}

impl Lock for Raw {
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a> {
        Box::pin(async move {
            let least_used =
                self.connections.iter().min_by_key(|connection| Arc::strong_count(connection));
            let connection = Arc::clone(least_used.context("no connection")?);
            let (Connection { client, take, free }, token) = (&*connection, token()?);
            client.query_opt(take, &[&key, &token]).await?.context("the lock is busy")?;
            body.await;
            ensure!(client.execute(free, &[&key, &token]).await? == 1, "the lock was lost");
            Ok(())
        })
    }
}

pub(super) struct Advisory(PgPool);

impl Advisory {
    pub(super) async fn connect(url: &str) -> Result<Self> {
        Ok(Self(PgPoolOptions::new().max_connections(64).connect(url).await?))
    }
}

impl Lock for Advisory {
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a> {
        Box::pin(async move {
            let lock = PgAdvisoryLock::new(key);
            let guard = lock.acquire(self.0.acquire().await?).await?;
            body.await;
            guard.release_now().await?;
            Ok(())
        })
    }
}
