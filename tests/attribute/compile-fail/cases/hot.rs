//! Mistakes with `hot`.

use lock_runtime::{LockError, redis_lock};

#[redis_lock(key = "a:<id>", ttl = "5s", hot)]
async fn has_no_wait(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", wait = "1s", hot = true)]
async fn gives_the_flag_a_value(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = ["a:<id>", "b:<id>"], ttl = "5s", wait = "1s", hot)]
async fn has_several_keys(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", wait = "1s", hot, lease = _lease)]
async fn binds_the_lease(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", wait = "1s", hot, once = "1d", done = Ok(0), on_cancel = "stop")]
async fn runs_once(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", wait = "1s", hot, min_hold = "1s")]
async fn has_a_min_hold(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", wait = "1s", hot, permits = 2)]
async fn has_permits(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", wait = "1s", hot, shared)]
async fn is_shared(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = "a:<id>", ttl = "5s", wait = "1s", hot, renew = false)]
async fn is_not_renewed(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

fn main() {}
