// Here, and not in `tests/attribute/compile-fail`, because this package builds the runtime without the feature.
use lock_runtime::{redis_lock, LockError};

#[redis_lock(key = "a", ttl = "5s", once = "1d", replay, on_cancel = "stop")]
async fn charge() -> Result<u64, LockError> {
    Ok(1)
}

fn main() {}
