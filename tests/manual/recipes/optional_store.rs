//! The recipe for a service in which Redis is optional, in `docs/reference/recipes.md`.

use harness::Server;
use lock_runtime::LockManager;

async fn connect(url: Option<&str>, is_single_instance: bool) -> anyhow::Result<LockManager> {
    match url {
        Some(url) => Ok(LockManager::builder().key_prefix("lock:").connect(url).await?),
        None if is_single_instance => Ok(LockManager::in_memory()),
        None => anyhow::bail!("set LOCK_URL, or SINGLE_INSTANCE=true if only one instance runs"),
    }
}

#[tokio::test]
async fn shares_locks_whenever_there_is_a_url() {
    let server = Server::start().await;
    let first = connect(Some(&server.url()), false).await.unwrap();
    let second = connect(Some(&server.url()), true).await.unwrap();

    let _held = first.lock("order:7").await.unwrap();

    assert!(second.lock("order:7").await.unwrap_err().is_busy());
}

#[tokio::test(start_paused = true)]
async fn excludes_the_calls_of_a_single_instance() {
    let locks = connect(None, true).await.unwrap();

    let _held = locks.lock("order:7").await.unwrap();

    assert!(locks.lock("order:7").await.unwrap_err().is_busy());
}

#[tokio::test(start_paused = true)]
async fn refuses_to_start_with_neither_setting() {
    let error = connect(None, false).await.unwrap_err();

    assert!(error.to_string().starts_with("set LOCK_URL"), "{error}");
}
