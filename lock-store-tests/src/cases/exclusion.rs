//! One holder at a time, with a token and a fence of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lock_runtime::{Fence, LockError};
use tokio::task::{JoinSet, yield_now};

use crate::fixture::Fixture;
use crate::steps::{BRIEF, SOON, assert_lost, token};

/// Tasks of three managers compete for one lock.
pub async fn excludes_other_holders(store: &dyn Fixture) {
    let inside = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..3 {
        let locks = store.connect().await;
        for _ in 0..3 {
            let (locks, inside) = (locks.clone(), Arc::clone(&inside));
            tasks.spawn(async move {
                for _ in 0..10 {
                    let guard = locks.lock("exclusion").wait(SOON * 3).await.unwrap();
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two hold the lock");
                    yield_now().await;
                    inside.fetch_sub(1, Ordering::SeqCst);
                    guard.release().await.unwrap();
                }
            });
        }
    }
    tasks.join_all().await;
}

/// A request for a busy lock gets the holder's token and the end of its lease, which may outlive the ttl by a third.
pub async fn names_the_holder_of_a_busy_lock(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    assert_eq!(others.holder("busy").await.unwrap(), None);
    let guard = locks.lock("busy").ttl(SOON).await.unwrap();
    let error = others.lock("busy").await.unwrap_err();
    let LockError::Busy { holder, retry_after, .. } = &error else { panic!("{error}") };
    let is_near_ttl = |left| left > SOON / 2 && left < SOON * 3 / 2;
    assert!(retry_after.is_some_and(is_near_ttl), "{error}");
    let found = others.holder("busy").await.unwrap().expect("the lock is held");
    assert_eq!(holder.as_ref(), Some(&found.token));
    assert!(found.expires_in.is_some_and(is_near_ttl), "{found:?}");
    guard.release().await.unwrap();
    assert_eq!(others.holder("busy").await.unwrap(), None);
}

/// Lists locks by prefix, with unusual characters in their keys.
pub async fn lists_held_locks(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let keys = ["list*:a/b", "list*:%2F", "list*:é"];
    let mut guards = Vec::new();
    for key in keys.into_iter().chain(["list:other"]) {
        guards.push(locks.lock(key).await.unwrap());
    }
    locks.lock("list*:free").await.unwrap().release().await.unwrap();
    let listed = others.list("list*:").await.unwrap();
    let mut expected = keys;
    expected.sort_unstable();
    assert_eq!(listed.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), expected);
    for (key, holder) in listed {
        let index = keys.iter().position(|it| *it == key.as_str()).expect("it is held");
        assert_eq!(*holder.token, token(&guards[index]));
    }
    for guard in guards {
        guard.release().await.unwrap();
    }
}

/// A holder that has lost its lock cannot release that of the next one.
pub async fn gives_each_grant_a_token_of_its_own(store: &dyn Fixture) {
    let locks = store.connect().await;
    let first = locks.lock("token").ttl(BRIEF).renew(false).await.unwrap();
    let earlier = locks.holder("token").await.unwrap().expect("the lock is held").token;
    let second = locks.lock("token").wait(SOON).await.unwrap();
    assert_lost(&locks, first).await;
    let holder = locks.holder("token").await.unwrap().expect("the lock of the second was released");
    assert_ne!(holder.token, earlier);
    second.release().await.unwrap();
}

/// Compares fences across managers, with unfenced grants in between.
pub async fn grows_fences(store: &dyn Fixture) {
    let managers = [store.connect().await, store.connect().await];
    let mut last = Fence::new(0);
    for _ in 0..5 {
        for locks in &managers {
            locks.lock("fence").wait(SOON).await.unwrap().release().await.unwrap();
            let guard = locks.lock("fence").fenced().wait(SOON).await.unwrap();
            let fence = guard.fence().expect("a fence was requested");
            assert!(fence > last, "{fence:?} after {last:?}");
            let holder = locks.holder("fence").await.unwrap().expect("the lock is held");
            assert!(holder.fence.is_none_or(|of_holder| of_holder == fence), "{holder:?}");
            last = fence;
            guard.release().await.unwrap();
        }
    }
}
