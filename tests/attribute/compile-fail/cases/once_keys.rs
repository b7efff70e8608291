//! Keys that lack their value, with `once`.

use lock_runtime::{LockError, key, redis_lock};

#[redis_lock(key = "pay:event", ttl = "5s", once = "3d", done = Ok(0), on_cancel = "stop")]
async fn omits_the_brackets(event: u64) -> Result<u64, LockError> {
    Ok(event)
}

#[redis_lock(key = "pay:event.id", ttl = "5s", once = "3d", done = Ok(0), on_cancel = "stop")]
async fn omits_the_brackets_of_a_field(event: u64) -> Result<u64, LockError> {
    Ok(event)
}

#[redis_lock(key = "pay:<<event>>", ttl = "5s", once = "3d", done = Ok(0), on_cancel = "stop")]
async fn doubles_the_brackets(event: u64) -> Result<u64, LockError> {
    Ok(event)
}

#[redis_lock(key = key!("pay:event"), ttl = "5s", once = "3d", done = Ok(0), on_cancel = "stop")]
async fn omits_them_in_the_macro(event: u64) -> Result<u64, LockError> {
    Ok(event)
}

struct Event;

impl Event {
    #[redis_lock(key = "pay:self.id", ttl = "5s", once = "3d", done = Ok(()), on_cancel = "stop")]
    async fn omits_the_brackets_of_self(&self) -> Result<(), LockError> {
        Ok(())
    }

    #[redis_lock(key = "migration", ttl = "5s", once = "3d", done = Ok(()), on_cancel = "stop")]
    async fn compiles_without_parameters(&self) -> Result<(), LockError> {
        Ok(())
    }
}

fn main() {
    let _ = key!("the import is used");
}
