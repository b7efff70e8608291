//! Mistakes in `permits` and `shared`.

use lock_runtime::{LockError, redis_lock};

#[redis_lock(key = "a:<id>", ttl = "5s", permits = 0)]
async fn has_no_permits(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", permits = -1)]
async fn has_negative_permits(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", permits = 1_000_001)]
async fn has_too_many_permits(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", permits = 2.5)]
async fn has_half_a_permit(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", permits = "3")]
async fn quotes_the_permits(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", permits = id)]
async fn gives_another_type(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", shared = true)]
async fn gives_shared_a_value(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", share)]
async fn misspells_shared(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", permits = 3, shared)]
async fn gives_both(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", permits = 3, min_hold = "1s")]
async fn keeps_a_permit(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", shared, min_hold = "1s")]
async fn keeps_a_shared_lock(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a", permits = 3, ttl = "5s", lease = lease)]
async fn asks_for_the_fence_of_a_permit() -> Result<String, LockError> {
    Ok(lease.fence().to_string())
}

#[redis_lock(key = "a", shared, ttl = "5s", lease = lease)]
async fn asks_for_the_fence_of_a_reader() -> Result<String, LockError> {
    Ok(lease.fence().to_string())
}

fn main() {}
