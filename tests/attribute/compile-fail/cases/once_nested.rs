//! `once` with a `Result` inside a `Result`.

use lock_runtime::{LockError, redis_lock};

struct Declined;

#[redis_lock(key = "charge:<id>", ttl = "30s", once = "7d", done = Ok(Ok(())), on_cancel = "stop")]
async fn charge(id: u64) -> Result<Result<(), Declined>, LockError> {
    Ok(Err(Declined))
}

fn main() {}
