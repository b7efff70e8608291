//! Mistakes in `on_cancel`.

use std::borrow::Cow;
use std::rc::Rc;

use lock_runtime::{LockError, redis_lock};

#[redis_lock(key = "a:<id>", ttl = "5s", once = "3d", done = Ok(0))]
async fn omits_it_with_once(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a", ttl = "5s", on_loss = "finish")]
async fn omits_it_with_on_loss() -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = "a", ttl = "5s", on_cancel = "finsh")]
async fn misspells_it() -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = "a:<id>", ttl = "5s", on_cancel = "finish")]
async fn borrows(id: &str, _unused: Cow<'_, str>) -> Result<usize, LockError> {
    Ok(id.len())
}

#[redis_lock(key = "a", ttl = "5s", on_cancel = "finish")]
async fn leaves_a_parameter_without_a_name(_: std::fs::File) -> Result<(), LockError> {
    Ok(())
}

#[redis_lock(key = "a", ttl = "5s", on_cancel = "finish")]
async fn is_not_send(count: Rc<u64>) -> Result<u64, LockError> {
    Ok(*count)
}

#[redis_lock(key = "a", ttl = "5s", on_cancel = "finish")]
async fn returns_what_is_not_send() -> Result<(), Box<dyn std::error::Error>> {
    Ok(())
}

#[redis_lock(key = "order:<id>", ttl = "5s", on_cancel = "finish")]
#[redis_lock(key = "ship:<id>", ttl = "5s", once = "3d", done = Ok(0), on_cancel = "stop")]
async fn finishes_above_a_once_that_stops(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

fn main() {}
