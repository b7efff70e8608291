//! Mistakes in `keys`.

use lock_runtime::{LockError, redis_lock};

#[redis_lock(key = "a:<id>", keys = ["b:<id>"], ttl = "5s")]
async fn gives_key_and_keys(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(key = ["a:<id>", "b:<id>"], ttl = "5s")]
async fn gives_a_list_as_key(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = "seat:<show>:<seats>", ttl = "5s")]
async fn gives_a_string_as_keys(show: u64, seats: Vec<u64>) -> Result<u64, LockError> {
    Ok(show + seats.len() as u64)
}

#[redis_lock(keys = ("a:<id>", "b:<id>"), ttl = "5s")]
async fn gives_a_tuple(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = [], ttl = "5s")]
async fn lists_nothing(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = ["a:<id>", "a:<id>"], ttl = "5s")]
async fn lists_a_key_twice(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = ["a:<idd>", "b:{id}", 7], ttl = "5s")]
async fn lists_wrong_templates(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = vec!["a:<id>", "b"], ttl = "5s")]
async fn puts_a_template_into_a_vec(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = (0..id).map(|n| "a:<n>"), ttl = "5s")]
async fn forgets_the_macro(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = id, ttl = "5s")]
async fn gives_no_iterator(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = 0..id, ttl = "5s")]
async fn iterates_over_numbers(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = ["a:<id>", "b:<id>"], ttl = "5s")]
#[redis_lock(key = "b:<id>", ttl = "5s")]
async fn locks_a_key_again_below(id: u64) -> Result<u64, LockError> {
    Ok(id)
}

#[redis_lock(keys = ["a", "b"], ttl = "5s", lease = lease)]
async fn asks_for_one_fence() -> Result<String, LockError> {
    Ok(lease.fence().to_string())
}

fn main() {}
