//! Constant keys that may be forgotten placeholders. They compile, so `deny` turns their warnings into errors here.
#![deny(deprecated)]

use lock_runtime::{LockError, redis_lock};

#[redis_lock(key = "event_id", ttl = "5s")]
pub async fn writes_only_the_name_of_an_id(event_id: u64) -> Result<u64, LockError> {
    Ok(event_id)
}

#[redis_lock(keys = ["slack", "slack:#alerts"], ttl = "5s")]
pub async fn lists_a_parameter_after_a_hash(alerts: u64) -> Result<u64, LockError> {
    Ok(alerts)
}

#[allow(async_fn_in_trait)]
pub trait Ids {
    #[redis_lock(key = "db.next_id", ttl = "5s")]
    async fn writes_a_field_in_a_trait(&self, db: u64) -> Result<u64, LockError> {
        Ok(db)
    }
}

fn main() {}
