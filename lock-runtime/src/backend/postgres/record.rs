//! The records of `once`. A key that the database cannot store has none.

use std::time::Duration;

use super::call::Call;
use super::connection::Connection;
use super::error::Failure;
use super::statement::{duration, read};
use crate::backend::remote::sender::Lane;
use crate::key::Key;
use crate::store::StoreError;

/// Fails on a schema without records, so that no body runs whose success could not be recorded.
pub(super) async fn get(
    connection: &Connection,
    key: &Key,
) -> Result<Option<Duration>, StoreError> {
    connection.require_current_schema().await?;
    match connection.call(Lane::Release, true, Call::ReadRecord(key.clone())).await {
        Err(Failure::InvalidKey(_)) => Ok(None),
        sent => Ok(read::<Option<_>>(&sent?.reply, "left_ms")?.map(duration)),
    }
}

pub(super) async fn set(
    connection: &Connection,
    key: &Key,
    keep: Duration,
) -> Result<(), StoreError> {
    connection.require_current_schema().await?;
    let keep = (!keep.is_zero()).then_some(keep);
    match connection.call(Lane::Release, true, Call::WriteRecord(key.clone(), keep)).await {
        Err(Failure::InvalidKey(_)) if keep.is_none() => Ok(()),
        sent => Ok(sent.map(drop)?),
    }
}
