use lock_runtime::{LockError, redis_lock};

struct Receipt;

#[redis_lock(key = "a", ttl = "5s", replay)]
async fn has_no_once() -> Result<u64, LockError> {
    Ok(1)
}

#[redis_lock(key = "a", ttl = "5s", once = "1d", replay = true, on_cancel = "stop")]
async fn has_a_value() -> Result<u64, LockError> {
    Ok(1)
}

#[redis_lock(key = "a", ttl = "5s", once = "1d", reply, on_cancel = "stop")]
async fn is_misspelt() -> Result<u64, LockError> {
    Ok(1)
}

#[redis_lock(key = "a", ttl = "5s", once = "1d", replay, on_cancel = "stop")]
async fn returns_a_type_without_serde() -> Result<Receipt, LockError> {
    Ok(Receipt)
}

#[redis_lock(key = "b", ttl = "5s", once = "1d", replay, or_else = |_| 0, on_cancel = "stop")]
async fn returns_no_result() -> u64 {
    1
}

fn main() {}
