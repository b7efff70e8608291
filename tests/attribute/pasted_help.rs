//! The code that the compile errors offer, pasted into a file that imports only the attribute.

use lock_runtime::{LockError, LockManager, redis_lock};

const SOURCE: &str = include_str!("pasted_help.rs");

#[rustfmt::skip]
#[redis_lock(key = { let value = shop.base(); lock_runtime::key!("order:<value>") }, ttl = "5s", lease = held)]
async fn calls_a_method(shop: &Shop) -> Result<String, LockError> {
    Ok(held.key().to_string())
}

#[rustfmt::skip]
#[redis_lock(
    key = { let id = id.as_ref().map(ToString::to_string).unwrap_or_default(); lock_runtime::key!("user:<id>") },
    ttl = "5s",
    lease = held
)]
async fn takes_an_option(id: Option<u64>) -> Result<String, LockError> {
    Ok(held.key().to_string())
}

#[rustfmt::skip]
#[redis_lock(keys = ids.iter().map(|id| lock_runtime::key!("order:<id>")), ttl = "5s", lease = held)]
async fn takes_a_list(ids: &[u64]) -> Result<usize, LockError> {
    Ok(held.keys().count())
}

struct Shop(u64);

impl Shop {
    fn base(&self) -> u64 {
        self.0
    }
}

#[tokio::test(start_paused = true)]
async fn locks_the_keys_that_the_help_promises() {
    let calls = async {
        assert_eq!(calls_a_method(&Shop(7)).await.unwrap(), "order:7");
        assert_eq!(takes_an_option(Some(7)).await.unwrap(), "user:7");
        assert!(matches!(takes_an_option(None).await, Err(LockError::InvalidKey { .. })));
        assert_eq!(takes_a_list(&[1, 2]).await.unwrap(), 2);
    };
    LockManager::in_memory().scope(calls).await;
}

#[test]
fn has_the_code_of_the_messages() {
    for (messages, before) in [
        (include_str!("compile-fail/cases/template.stderr"), "use a block as the key: `"),
        (include_str!("compile-fail/cases/types.stderr"), "`Option`, use a block as the key: `"),
        (include_str!("compile-fail/cases/keys.stderr"), "a key of each item, as in `"),
    ] {
        let code = messages.split_once(before).unwrap().1.split('`').next().unwrap();
        assert!(SOURCE.contains(code), "{code}");
    }
}
