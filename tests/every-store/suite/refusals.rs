//! Options that a store cannot provide, and calls that it cannot serve.

use harness::without_runtime;
use lock_runtime::LockError;

use crate::{DAY, SOON, Store, token};

/// Each option works, or is refused as the store declares, with an error that names it and the store.
pub async fn refuses_only_what_it_cannot_do(store: &dyn Store) {
    let (locks, url) = (store.connect().await, store.url());
    let scheme = url.split_inclusive("://").next().unwrap();
    let lock = || locks.lock("refused");
    for (option, request) in
        [("once", lock().once(DAY)), ("permits", lock().permits(2)), ("shared", lock().shared())]
    {
        if store.offers(option) {
            request.await.unwrap().release().await.unwrap();
        } else {
            let error = request.await.unwrap_err();
            let LockError::InvalidOption { reason, .. } = &error else { panic!("{error}") };
            assert!(reason.contains(option) && reason.contains(scheme), "{reason}");
        }
    }
    assert_eq!(locks.holder("refused").await.unwrap(), None);
}

/// Outside Tokio, each kind of call works or names the cause, and leaves no lock behind.
pub async fn names_a_missing_runtime(store: &dyn Store) {
    let (locks, key) = (store.connect().await, "no-runtime");
    let guard = locks.lock(key).await.unwrap();
    let results = without_runtime(async {
        [
            locks.holder(key).await.map(drop),
            locks.inspect(key).await.map(drop),
            locks.list(key).await.map(drop),
            locks.force_release("no-runtime:free", &token(&guard)).await.map(drop),
            locks.check().await,
            guard.release().await,
            locks.lock("no-runtime:next").await.map(drop),
        ]
    });
    for error in results.into_iter().filter_map(Result::err) {
        assert!(error.to_string().contains("Tokio runtime"), "{error}");
    }
    locks.lock_all([key, "no-runtime:next"]).wait(SOON).await.unwrap().release().await.unwrap();
}
