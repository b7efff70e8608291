//! The leases of records.

use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use harness::Etcd;
use lock_runtime::LockManager;

use super::{revoke_lease_of, setup};
use crate::support::{LONG_TTL, connect};

async fn succeed(locks: &LockManager, key: String) {
    let guard = locks.lock(key).once(Duration::from_secs(86_400)).await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn shares_leases_and_lists_the_locks_around_records() {
    let (etcd, locks, _) = setup().await;
    stream::iter(0..1_001).for_each_concurrent(64, |key| succeed(&locks, key.to_string())).await;
    assert_eq!(super::leases(&etcd).len(), 3, "one for locks, two for records");
    let _held = locks.lock_all(["-", ".done", "0"]).await.unwrap();
    assert_eq!(locks.list("").await.unwrap().len(), 3);
    assert_eq!(locks.records("").await.unwrap().len(), 1_001, "more than one page");
}

#[tokio::test]
async fn replaces_a_revoked_lease() {
    let (etcd, locks, _) = setup().await;
    succeed(&locks, "first".into()).await;
    revoke_lease_of(&etcd, "lock-runtime/.done/first");
    succeed(&locks, "second".into()).await;
    assert!(locks.record("second").await.unwrap().is_some());
}

#[tokio::test]
async fn values_need_a_permission_of_their_own() {
    let etcd = Etcd::start_alone(&["--max-request-bytes=20000"]).await;
    let url = etcd.enable_logins();
    let (locks, root) =
        (connect(url.clone()).await, connect(url.replace("app:pw", "root:secret")).await);
    let replay =
        |locks: &LockManager, key| locks.lock(key).once(LONG_TTL * 5).replay().wait_forever();
    // The server refuses the second value, and its work is recorded all the same.
    for (key, result) in [("small", "secret".to_owned()), ("large", "x".repeat(30_000))] {
        let guard = replay(&root, key).await.unwrap();
        guard.mark_done_with(&result);
        guard.release().await.unwrap();
    }
    let error = replay(&root, "large").await.unwrap_err();
    assert!(error.is_done() && error.replayed::<String>().is_none(), "{error}");

    assert!(replay(&locks, "other").await.unwrap_err().is_unavailable());
    assert!(locks.record_value("small").await.is_err());
    assert!(locks.forget("small").await.unwrap());
    // The value is still there, and is not mistaken for that of the next record.
    succeed(&locks, "small".into()).await;
    assert_eq!(root.record_value("small").await.unwrap(), None);
}
