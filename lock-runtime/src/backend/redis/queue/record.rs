//! The record that the work of a lock is done: a key with an expiry, in the slot of the lock.

use std::time::Duration;

use redis::Value;

use super::QueueStore;
use crate::backend::redis::client::connection::Connection;
use crate::backend::redis::client::error::unexpected;
use crate::backend::redis::client::script::{Call, Script, millis};
use crate::backend::redis::keys;
use crate::backend::remote::sender::Lane;
use crate::key::Key;
use crate::store::StoreError;

/// A script, which every proxy has to forward.
static READ: Script = Script::new(include_str!("lua/record.lua"));
static WRITE: Script = Script::new(include_str!("lua/set_record.lua"));

/// What is reported for a record whose expiry was removed by hand: the longest time of `once`.
const PERSISTED: Duration = Duration::from_secs(400 * 24 * 60 * 60);

impl QueueStore {
    /// Returns for how much longer the record is kept. Has the priority of a release, because the caller may hold
    /// the lock.
    pub(super) async fn read_record(&self, key: &Key) -> Result<Option<Duration>, StoreError> {
        let record = keys::record(key);
        let call = Call { keys: &[&record], args: &[] };
        let read = async |connection| READ.call(&connection, Lane::Release, call).await;
        match self.send(key, read).await?.reply {
            Value::Int(-2) => Ok(None),
            Value::Int(-1) => Ok(Some(PERSISTED)),
            Value::Int(left @ 0..) => Ok(Some(Duration::from_millis(left.unsigned_abs()))),
            other => Err(unexpected(&other)),
        }
    }

    /// Writes or deletes the record. Like a grant, this counts once it is acknowledged.
    pub(super) async fn write_record(&self, key: &Key, keep: Duration) -> Result<(), StoreError> {
        let record = keys::record(key);
        let keep = if keep.is_zero() { "0".to_owned() } else { millis(keep) };
        let call = Call { keys: &[&record], args: &[keep.as_bytes()] };
        let write = async |connection: Connection| {
            let written = WRITE.write(&connection, Lane::Release, call).await?;
            match written.reply {
                Value::Int(1) => connection.acknowledged(written.acknowledgement).await.check(),
                other => Err(unexpected(&other)),
            }
        };
        self.send(key, write).await
    }
}
