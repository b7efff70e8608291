//! The record of `once`, which says that the work under a lock is done.
//!
//! It is a key of its own with an expiry, in the slot of the lock. In the lock's own key, it would shut out plain calls
//! for days.

use std::time::Duration;

use redis::Value;

use crate::backend::redis::client::connection::Connection;
use crate::backend::redis::client::error::unexpected;
use crate::backend::redis::client::script::{Call, Script, millis};
use crate::backend::redis::keys;
use crate::backend::remote::sender::Lane;
use crate::key::Key;
use crate::store::StoreError;

/// A script for one command, because a proxy is only required to forward `SET` and scripts.
static READ: Script = Script::new(include_str!("lua/record.lua"));
static WRITE: Script = Script::new(include_str!("lua/set_record.lua"));

/// What is reported for a record whose expiry was removed by hand: the longest time of `once`.
const PERSISTED: Duration = Duration::from_secs(400 * 24 * 60 * 60);

/// Returns for how much longer the record is kept. It has the priority of a release, because the caller may be holding
/// the lock while it waits for the reply.
pub(super) async fn read(
    connection: &Connection,
    key: &Key,
) -> Result<Option<Duration>, StoreError> {
    let record = keys::record(key);
    let call = Call { keys: &[&record], args: &[] };
    match READ.call(connection, Lane::Release, call).await?.reply {
        Value::Int(-2) => Ok(None),
        Value::Int(-1) => Ok(Some(PERSISTED)),
        Value::Int(left @ 0..) => Ok(Some(Duration::from_millis(left.unsigned_abs()))),
        other => Err(unexpected(&other)),
    }
}

/// Writes the record, or deletes it if `keep` is zero. Like a grant, this counts only once the replicas have
/// acknowledged it: after a failover without the record, the work would run again.
pub(super) async fn write(
    connection: &Connection,
    key: &Key,
    keep: Duration,
) -> Result<(), StoreError> {
    let record = keys::record(key);
    // `millis` never returns 0.
    let keep = if keep.is_zero() { "0".to_owned() } else { millis(keep) };
    let call = Call { keys: &[&record], args: &[keep.as_bytes()] };
    let written = WRITE.write(connection, Lane::Release, call).await?;
    match written.reply {
        Value::Int(1) => connection.acknowledged(written.acknowledgement).await.check(),
        other => Err(unexpected(&other)),
    }
}
