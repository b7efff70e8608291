//! Looking at locks: their holders, waiters and keys, and the process behind a token.
//!
//! A token tells the name of its process's connections, so the last of these comes from `pg_stat_activity`.

use tokio_postgres::Row;

use super::connection::Connection;
use super::error::Failure;
use super::statement::{Statement, duration, read, read_fence, read_open_transaction, unexpected};
use crate::backend::remote::sender::Lane;
use crate::key::Key;
use crate::store::{Holder, Limit, StoreError};
use crate::token::connection_name_of;

/// Returns the holder of a lock. It has no time left if only an open transaction keeps the lock.
pub(super) async fn holder(
    connection: &Connection,
    key: &Key,
) -> Result<Option<Holder>, StoreError> {
    let rows = look_up(connection, connection.dialect.holder, key.as_str()).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    let left = read::<Option<_>>(row, "left_ms")?.map(duration);
    let holder = Holder::new(read::<&str>(row, "holder")?, left).with_fence(read_fence(row)?);
    Ok(Some(if left.is_some() { holder } else { holder.with_keeper(read_open_transaction(row)?) }))
}

pub(super) async fn members(connection: &Connection, key: &Key) -> Result<Vec<Holder>, StoreError> {
    if !connection.has_groups().await? {
        return Ok(Vec::new());
    }
    let rows = look_up(connection, "SELECT * FROM lock_runtime.members($1)", key.as_str()).await?;
    let member = |row| {
        let limit = match read::<Option<i32>>(row, "permits")? {
            Some(permits) => {
                Limit::of(permits.cast_unsigned()).ok_or_else(|| unexpected("invalid permits"))?
            }
            None => Limit::SHARED,
        };
        let left = duration(read(row, "left_ms")?);
        Ok(Holder::new(read::<&str>(row, "holder")?, Some(left)).with_limit(limit))
    };
    rows.iter().map(member).collect()
}

pub(super) async fn waiters(
    connection: &Connection,
    key: &Key,
) -> Result<Vec<Box<str>>, StoreError> {
    let rows = look_up(connection, "SELECT lock_runtime.waiters($1)", key.as_str()).await?;
    rows.iter().map(|row| read(row, "waiters")).collect()
}

/// Returns the address from which the owner of a token is connected. The server shows it only to the same user, and to
/// roles that may read all statistics.
pub(super) async fn address(connection: &Connection, token: &str) -> Option<Box<str>> {
    const ADDRESS: &str = "SELECT host(client_addr) || ':' || client_port AS address FROM pg_stat_activity \
                           WHERE application_name = $1 AND client_port > 0 LIMIT 1";
    let rows = look_up(connection, ADDRESS, &connection_name_of(token)?).await.ok()?;
    read(rows.first()?, "address").ok()
}

/// Returns the process id and host name of the owner of a token. `Session` appends them to each statement as a comment,
/// because `application_name` has to stay as it is: older versions of `lockctl` search for it.
pub(super) async fn process(connection: &Connection, token: &str) -> Option<Box<str>> {
    const PROCESS: &str = "SELECT max(substring(query FROM ' -- ([0-9]+@[^ ]*)$')) AS process \
                           FROM pg_stat_activity WHERE application_name = $1";
    let rows = look_up(connection, PROCESS, &connection_name_of(token)?).await.ok()?;
    read(rows.first()?, "process").ok()?
}

pub(super) async fn keys(connection: &Connection, prefix: &str) -> Result<Vec<Key>, StoreError> {
    let rows = look_up(connection, "SELECT lock_runtime.keys($1)", prefix).await?;
    rows.iter().map(|row| Ok(read::<String>(row, "keys")?.into())).collect()
}

/// Runs a query with one parameter. A text that the database cannot store matches no row.
async fn look_up(
    connection: &Connection,
    sql: &'static str,
    text: &str,
) -> Result<Vec<Row>, StoreError> {
    match connection.query(Lane::Other, Statement::new(sql).bind_text(text)).await {
        Err(Failure::InvalidKey(_)) => Ok(Vec::new()),
        rows => Ok(rows?),
    }
}
