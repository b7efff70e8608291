//! The expressions that `manager` accepts.

use std::sync::{Arc, Mutex};

use lock_runtime::{LockManager, redis_lock};

use super::support::{AppError, server};

#[redis_lock(key = "k", ttl = "5s", manager = locks.ok_or(AppError::Empty)?)]
async fn fallible(locks: Option<&LockManager>) -> Result<(), AppError> {
    Ok(())
}
#[redis_lock(key = "k", ttl = "5s", manager = if is_first { first } else { second })]
async fn either(is_first: bool, first: &LockManager, second: &LockManager) -> Result<(), AppError> {
    Ok(())
}
#[redis_lock(key = "k", ttl = "5s", manager = match all { [one] => one, _ => &all[1] })]
async fn matched(all: &[Arc<LockManager>]) -> Result<(), AppError> {
    Ok(())
}
#[redis_lock(key = "k", ttl = "5s", manager = locks.into())]
async fn inferred(locks: impl Into<LockManager> + Into<Arc<LockManager>>) -> Result<(), AppError> {
    Ok(())
}
#[redis_lock(key = "k", ttl = "5s", manager = locks.lock().unwrap())]
async fn temporary(locks: &Mutex<LockManager>) -> Result<(), AppError> {
    Ok(())
}

#[async_trait::async_trait]
trait Resolver {
    #[redis_lock(key = "k", ttl = "5s", manager = locks.ok_or(AppError::Empty)?)]
    #[tracing::instrument(skip_all, err(Debug))]
    async fn fallible(&self, locks: Option<&LockManager>) -> Result<(), AppError> {
        Ok(())
    }
}
impl Resolver for () {}

async fn is_busy(call: impl Future<Output = Result<(), AppError>> + Send) -> bool {
    matches!(call.await, Err(AppError::Lock(error)) if error.is_busy())
}

#[tokio::test]
async fn locks_in_the_manager_that_an_expression_yields() {
    server().await;
    let (busy, free) = (LockManager::in_memory(), LockManager::in_memory());
    let _held = busy.lock("k").await.unwrap();
    assert!(is_busy(fallible(Some(&busy))).await);
    assert!(is_busy(().fallible(Some(&busy))).await);
    assert!(is_busy(either(true, &busy, &free)).await);
    either(false, &busy, &free).await.unwrap();
    assert!(is_busy(matched(&[Arc::new(busy.clone())])).await);
    assert!(is_busy(inferred(busy.clone())).await);
    assert!(is_busy(temporary(&Mutex::new(busy.clone()))).await);
}

#[tokio::test]
async fn returns_the_error_of_the_expression() {
    server().await;
    assert!(matches!(fallible(None).await, Err(AppError::Empty)));
    assert!(matches!(().fallible(None).await, Err(AppError::Empty)));
}
