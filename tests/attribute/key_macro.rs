//! `key!`: a template as an expression.

use lock_runtime::{Key, LockError, LockManager, key, redis_lock};

use super::support::{Shop, holding, manager, server, tick};

#[redis_lock(key = "tenant:<tenant>", ttl = "5s")]
async fn serve(tenant: &str) -> Result<(), LockError> {
    Ok(())
}

#[tokio::test]
async fn excludes_the_attribute_for_a_value_with_a_colon() {
    let (locks, tenant) = (manager().await, "urn:acme");
    // In a task, because the future has to be `Send`.
    let task = tokio::spawn(async move { locks.lock(key!("tenant:<tenant>")).await });
    let _guard = task.await.unwrap().unwrap();
    assert!(serve(tenant).await.unwrap_err().is_busy());
}

impl Shop {
    fn key(&self, r#type: &str) -> Key {
        let (pair, key) = ((7, 255), "a:b");
        key!("{eu}:<self.base>:<type>:<pair.0:03>:<pair.1:x>:<key:raw>:<<>>",)
    }
}

#[test]
fn takes_variables_fields_and_formats() {
    assert_eq!(Shop { base: 1 }.key("{%}").as_str(), "{eu}:1:%7B%25%7D:007:ff:a:b:<>");
    assert_eq!(key!("all:orders").as_str(), "all:orders");
}

#[test]
fn resolves_names_where_the_template_is_written() {
    macro_rules! keys {
        ($template:literal) => {{
            let id = 1;
            [key!("inner:<id>"), key!($template)]
        }};
    }
    let id = 2;
    assert_eq!(keys!("outer:<id>"), ["inner:1", "outer:2"].map(Key::from));
}

#[redis_lock(key = if id == 0 { key!("shelf:all") } else { key!("shelf:<id>") }, ttl = "5s")]
async fn count(id: u64) -> Result<(), LockError> {
    tick().await;
    Ok(())
}

#[tokio::test]
async fn serves_as_the_key_of_the_attribute() {
    holding("shelf:all", count(0)).await.unwrap();
    holding("shelf:4", count(4)).await.unwrap();
}

#[tokio::test]
async fn reports_an_invalid_value_at_each_use() {
    let builder = LockManager::builder().key_prefix("app:");
    let locks = builder.connect(server().await.url()).await.unwrap();
    for (name, problem) in [(String::new(), "empty"), ("x".repeat(513), "longer than 512 bytes")] {
        let key = key!("user:<name>:mail");
        for error in [
            locks.lock(&key).await.unwrap_err(),
            locks.lock_all([key.as_str().into(), key.clone()]).await.unwrap_err(),
            locks.holder(&key).await.unwrap_err(),
            locks.inspect(&key).await.unwrap_err(),
            locks.record(&key).await.unwrap_err(),
            locks.forget(&key).await.unwrap_err(),
            locks.force_release(&key, "token").await.unwrap_err(),
        ] {
            let LockError::InvalidKey { reason, .. } = error else { panic!("{error}") };
            assert_eq!(reason, format!("`<name>` is {problem}"));
        }
    }
}
