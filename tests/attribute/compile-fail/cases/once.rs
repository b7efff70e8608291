//! Mistakes in `once` and `done`.

use lock_runtime::{LockError, redis_lock};

#[redis_lock(key = "a:<id>", ttl = "5s", once = "3d", on_cancel = "stop")]
async fn omits_done(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", done = Ok(0))]
async fn omits_once(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", once, done = Ok(0), on_cancel = "stop")]
async fn omits_the_period(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", once = true, done = Ok(0), on_cancel = "stop")]
async fn gives_a_bool(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", once = "0s", done = Ok(0), on_cancel = "stop")]
async fn remembers_nothing(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", once = "401d", done = Ok(0), on_cancel = "stop")]
async fn remembers_too_long(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", once = "forever", done = Ok(0), on_cancel = "stop")]
async fn remembers_forever(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", once = "3d", done = "Ok(0)", on_cancel = "stop")]
async fn quotes_done(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", once = "3d", done = || Ok(0), on_cancel = "stop")]
async fn gives_a_closure(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", once = "3d", done = 0, on_cancel = "stop")]
async fn gives_another_type(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", once = "3d", done = Ok(0), permits = 3, on_cancel = "stop")]
async fn has_permits(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", once = "3d", done = Ok(0), shared, on_cancel = "stop")]
async fn is_shared(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = ["a:<id>", "b"], ttl = "5s", once = "3d", done = Ok(0), on_cancel = "stop")]
async fn has_keys(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a", ttl = "5s", once = "3d", done = true, or_else = |_| false, on_cancel = "stop")]
async fn returns_no_result() -> bool {
    true
}

fn main() {}
