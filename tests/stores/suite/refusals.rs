//! Options that a store cannot provide.

use lock_runtime::LockError;

use crate::{DAY, Store};

/// Each option works, or is among those `refused`, with an error that names it and the store.
pub async fn refuses_only_what_it_cannot_do(store: &dyn Store, refused: &[&str]) {
    let (locks, url) = (store.connect().await, store.url());
    let scheme = url.split_inclusive("://").next().unwrap();
    let lock = || locks.lock("refused");
    for (option, request) in
        [("once", lock().once(DAY)), ("permits", lock().permits(2)), ("shared", lock().shared())]
    {
        if refused.contains(&option) {
            let error = request.await.unwrap_err();
            let LockError::InvalidOption { reason, .. } = &error else { panic!("{error}") };
            assert!(reason.contains(option) && reason.contains(scheme), "{reason}");
        } else {
            request.await.unwrap().release().await.unwrap();
        }
    }
    assert_eq!(locks.holder("refused").await.unwrap(), None);
}
