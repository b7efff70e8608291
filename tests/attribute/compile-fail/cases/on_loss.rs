//! Mistakes with `on_loss`.

use lock_runtime::{LockError, redis_lock};

#[redis_lock(key = "a:<id>", ttl = "5s", on_loss = "continue")]
async fn has_another_word(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", on_loss = finish)]
async fn has_no_quotes(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", on_loss = |_| Ok(0))]
async fn has_a_callback(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

fn main() {}
