//! Servers that the lock shares with an application, in the [second profile](crate::Restricted).

use lock_runtime::LockError;

use crate::{Store, builder, ms};

/// Takes every path for locks whose derived names the application uses. A store may refuse them, and say why.
/// Afterwards, the data is as it was before the first case.
pub async fn leaves_neighbouring_data_alone(store: &dyn Store) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let is_occupied = |error: &LockError| matches!(error, LockError::KeyOccupied { .. });
    for key in ["mail", "sms"] {
        match locks.lock(key).fenced().await {
            Ok(guard) => guard.release().await.unwrap(),
            Err(error) => assert!(is_occupied(&error), "{error}"),
        }
        let guard = locks.lock(key).min_hold(ms(20_000)).await.unwrap();
        let error = others.lock(key).wait(ms(200)).await.unwrap_err();
        assert!(error.is_busy() || is_occupied(&error), "{error}");
        let lock = others.inspect(key).await.unwrap().expect("the lock is held");
        assert!(!lock.waiters.iter().any(|waiter| &**waiter == "invoice"), "{lock:?}");
        guard.release().await.unwrap();
        assert!(others.force_release(key, &lock.holder.token).await.unwrap());
    }
    store.check().await;
}

/// Lists the locks of the user, and all locks.
pub async fn lists_no_neighbouring_data(store: &dyn Store) {
    let locks = builder().connect(store.url()).await.unwrap();
    let guard = locks.lock("order:beside").await.unwrap();
    for prefix in ["order:", ""] {
        let listed = format!("{:?}", locks.list(prefix).await.unwrap());
        assert!(listed.contains("order:beside"), "{listed}");
        assert!(!listed.contains("app-") && !listed.contains("private"), "{listed}");
    }
    guard.release().await.unwrap();
}

/// Pauses for longer than the servers keep an idle connection or a login.
pub async fn works_after_an_idle_time(store: &dyn Store) {
    let (locks, holding) = (store.connect().await, store.connect().await);
    locks.lock("idle").await.unwrap().release().await.unwrap();
    let guard = holding.lock("idle:held").await.unwrap();
    tokio::time::sleep(ms(3_500)).await;
    locks.lock("idle").await.unwrap().release().await.unwrap();
    guard.release().await.unwrap();
}
