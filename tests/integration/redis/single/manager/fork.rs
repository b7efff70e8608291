//! A process that forks after it has connected.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::exit;
use std::time::Duration;

use fork::{Fork, fork, waitpid};
use lock_runtime::{LockError, LockGuard, LockManager};
use tokio::runtime::{Builder, Runtime};

use crate::support::{setup, unprefixed};

/// What the child does with the manager and the lock of its parent.
async fn inherit(locks: LockManager, guard: LockGuard, url: String) {
    for error in [locks.lock("other").await.unwrap_err(), guard.release().await.unwrap_err()] {
        assert!(matches!(error, LockError::NotConfigured { .. }), "{error}");
        assert!(error.to_string().contains("connect again after the fork"), "{error}");
    }
    locks.shutdown_within(Duration::from_secs(20)).await;

    let own = unprefixed().connect(url).await.unwrap();
    let parent = own.holder("k").await.unwrap().expect("the parent holds the lock").token;
    let guard = own.lock("other").await.unwrap();
    let child = own.holder("other").await.unwrap().unwrap().token;
    assert_ne!(parent[..12], child[..12], "both processes have the same name");
    guard.release().await.unwrap();
}

#[test]
fn forked_child_leaves_the_locks_of_its_parent_alone() {
    let runtime = Runtime::new().unwrap();
    if !runtime.block_on(harness::in_own_process()) {
        return;
    }
    let (server, locks, _redis) = runtime.block_on(setup());
    let guard = runtime.block_on(locks.lock("k").into_future()).unwrap();
    match fork().unwrap() {
        Fork::Child => {
            let child = || {
                let runtime = Builder::new_current_thread().enable_all().build().unwrap();
                runtime.block_on(inherit(locks, guard, server.url()));
            };
            exit(i32::from(catch_unwind(AssertUnwindSafe(child)).is_err()));
        }
        Fork::Parent(child) => {
            assert_eq!(waitpid(child).unwrap(), 0, "the child has panicked");
            runtime.block_on(guard.release()).unwrap();
        }
    }
}
