//! [`Statement`]: SQL with its parameters, and the values in its rows.

use std::collections::HashSet;
use std::pin::pin;
use std::time::Duration;

use contract::internal::StoreErrorExt as _;
use contract::{Fence, StoreError};
use futures_util::StreamExt as _;
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{Client, Error, Row, SimpleQueryMessage, SimpleQueryRow};

/// Asks which process of the server executes the statement. [`read_backend`] reads the reply.
pub(super) const BACKEND: &str = "SELECT pg_backend_pid()";

/// How many bytes of parameters fit into one packet with their statement.
const PACKET_BYTES: usize = 1_000;
/// The bytes that a request needs besides its key, roughly.
const REQUEST_BYTES: usize = 90;

/// SQL with its parameters.
///
/// It is never prepared under a name, because a pooler may send the next use to a backend that lacks the name. The
/// parameters state their types, which saves the round trip that would ask the server for them. A statement may
/// therefore also bind parameters that its SQL does not use.
pub(super) struct Statement {
    pub(super) sql: &'static str,
    parameters: Vec<(Box<dyn ToSql + Send + Sync>, Type)>,
    /// Whether it may take several packets, and so needs a transaction block (see `Session::transact`).
    pub(super) is_large: bool,
    /// Whether it commits asynchronously, and counts only after a flush of the log.
    pub(super) needs_flush: bool,
    /// What its rows may have in the column `claimant`: the tokens or keys that it asks about. Empty if its rows have
    /// no such column.
    claimants: HashSet<Box<[u8]>>,
}

impl Statement {
    pub(super) fn new(sql: &'static str) -> Self {
        let claimants = HashSet::new();
        Self { sql, parameters: Vec::new(), is_large: false, needs_flush: false, claimants }
    }

    /// Returns a statement whose first parameter is the keys of its requests.
    pub(super) fn for_keys<'a>(sql: &'static str, keys: impl Iterator<Item = &'a str>) -> Self {
        let keys: Vec<_> = keys.map(str::to_owned).collect();
        let is_large =
            keys.iter().map(|key| key.len() + REQUEST_BYTES).sum::<usize>() > PACKET_BYTES;
        Self { is_large, ..Self::new(sql).bind(Type::TEXT_ARRAY, keys) }
    }

    /// Names the tokens or keys that the statement asks about.
    pub(super) fn about<'a>(self, claimants: impl IntoIterator<Item = &'a [u8]>) -> Self {
        Self { claimants: claimants.into_iter().map(Box::from).collect(), ..self }
    }

    /// Whether a row can be a reply to this statement.
    pub(super) fn owns(&self, row: &Row) -> bool {
        self.claimants.is_empty() || claimant(row).is_some_and(|it| self.claimants.contains(it))
    }

    pub(super) fn flushed(self) -> Self {
        Self { needs_flush: true, ..self }
    }

    pub(super) fn bind(mut self, kind: Type, value: impl ToSql + Send + Sync + 'static) -> Self {
        self.parameters.push((Box::new(value), kind));
        self
    }

    pub(super) fn bind_text(self, text: &str) -> Self {
        self.bind(Type::TEXT, text.to_owned())
    }

    pub(super) fn bind_all<T: ToSql + Send + Sync + 'static>(
        self,
        kind: Type,
        values: impl Iterator<Item = T>,
    ) -> Self {
        self.bind(kind, values.collect::<Vec<_>>())
    }

    pub(super) fn parameters(&self) -> Vec<(&(dyn ToSql + Sync), Type)> {
        self.parameters.iter().map(|(value, kind)| (&**value as _, kind.clone())).collect()
    }
}

/// Runs SQL as a simple query, and returns its rows once the server is ready for the next request.
///
/// The driver's own methods return an error as soon as it arrives, which is one message earlier. Behind a pooler, the
/// next request must not be sent before that message (see the module `session`).
pub(super) async fn run_until_ready(
    client: &Client,
    sql: &str,
) -> Result<Vec<SimpleQueryRow>, Error> {
    let mut messages = pin!(client.simple_query_raw(sql).await?);
    let mut rows = Vec::new();
    while let Some(message) = messages.next().await {
        match message {
            Ok(SimpleQueryMessage::Row(row)) => rows.push(row),
            Ok(_) => {}
            Err(error) => {
                // What follows an error is either `ReadyForQuery` or the end of the connection.
                messages.next().await;
                return Err(error);
            }
        }
    }
    Ok(rows)
}

/// Converts a duration for the SQL functions. It rounds up, so that no lease ends earlier than its holder expects.
#[must_use]
pub fn millis(duration: Duration) -> i64 {
    duration.as_nanos().div_ceil(1_000_000).max(1).try_into().unwrap_or(i64::MAX)
}

/// Converts a time from the server, which is negative if a deadline has just passed.
pub(super) fn duration(ms: i64) -> Duration {
    Duration::from_millis(ms.try_into().unwrap_or_default())
}

/// Reads a column.
pub(super) fn read<'a, T: FromSql<'a>>(row: &'a Row, column: &str) -> Result<T, StoreError> {
    row.try_get(column).map_err(|error| unexpected(&error.to_string()))
}

/// Returns the token or the key that a row is about.
pub(super) fn claimant(row: &Row) -> Option<&[u8]> {
    read(row, "claimant").ok().map(str::as_bytes)
}

pub(super) fn read_backend(rows: &[Row]) -> Result<i32, StoreError> {
    read(only_row(rows)?, "pg_backend_pid")
}

pub(super) fn read_fence(row: &Row) -> Result<Option<Fence>, StoreError> {
    let number: Option<i64> = read(row, "number")?;
    Ok(number.and_then(|number| number.try_into().ok()).map(Fence::new))
}

/// Describes the transaction that keeps a lock. The column `keeper` has its backend, if the server knows that.
pub(super) fn read_open_transaction(row: &Row) -> Result<String, StoreError> {
    Ok(match read::<Option<i32>>(row, "keeper")? {
        Some(backend) => format!("an open transaction (backend {backend})"),
        None => "an open transaction".to_owned(),
    })
}

pub(super) fn only_row(rows: &[Row]) -> Result<&Row, StoreError> {
    rows.first().ok_or_else(|| unexpected("no row"))
}

pub(super) fn unexpected(what: &str) -> StoreError {
    StoreError::unknown(format!("unexpected reply from the server: {what}"))
}
