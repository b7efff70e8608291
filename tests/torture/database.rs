//! Reads the holders of locks from PostgreSQL, and runs statements there.

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::{Client, Error, NoTls};

use crate::history::Holder;
use crate::{KEYS, millis, name};

/// Timeout of a query.
const REPLY_TIMEOUT: Duration = millis(500);

const HOLDERS: &str = "
    SELECT key, token, greatest(0, extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint
    FROM lock_runtime.lease WHERE expires_at > clock_timestamp()";

/// Reads the table of the locks, independently of what the clients believe.
#[derive(Debug)]
pub(crate) struct ObservedDatabase {
    url: String,
    client: Option<Client>,
}

impl ObservedDatabase {
    pub(crate) fn new(url: String) -> Self {
        Self { url, client: None }
    }

    /// Returns the holder of each lock, or `None` if the server does not reply.
    pub(crate) async fn holders(&mut self) -> Option<Vec<Option<Holder>>> {
        if let Ok(Ok(holders)) = timeout(REPLY_TIMEOUT, self.read()).await {
            return Some(holders);
        }
        self.client = None;
        None
    }

    async fn read(&mut self) -> Result<Vec<Option<Holder>>, Error> {
        let client = match &self.client {
            Some(client) => client,
            None => self.client.insert(connect(&self.url).await?),
        };
        let mut holders = vec![None; KEYS];
        for row in client.query(HOLDERS, &[]).await? {
            let (key, left): (&str, i64) = (row.get(0), row.get(2));
            let left = Some(Duration::from_millis(left.unsigned_abs()));
            if let Some(number) = (0..KEYS).find(|number| name(*number) == key) {
                holders[number] = Some(Holder { token: row.get(1), left });
            }
        }
        Ok(holders)
    }
}

pub(crate) async fn connect(url: &str) -> Result<Client, Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

pub(crate) async fn execute(url: &str, command: &str) {
    let client = connect(url).await.expect("the server accepts connections");
    client.batch_execute(command).await.unwrap_or_else(|error| panic!("{command}: {error:?}"));
}
