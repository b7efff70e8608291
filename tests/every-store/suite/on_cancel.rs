//! A body with `on_cancel = "finish"` outlives the locked call around it.

use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::{SHORT, SOON, Store};

/// The outer call is dropped, and the body goes on for longer than the outer ttl.
pub async fn keeps_an_outer_lock_for_a_body(store: &dyn Store) {
    let (locks, rival) = (store.connect().await, store.connect().await);
    let ((started, has_begun), (end, ended)) = (oneshot::channel(), oneshot::channel());
    tokio::select! {
        result = outer(&locks, started, ended) => panic!("{result:?}"),
        _ = has_begun => {}
    }

    sleep(SHORT).await;

    assert!(rival.lock("around").await.unwrap_err().is_busy());
    end.send(()).expect("the body still runs");
    rival.lock("around").wait(SOON).await.unwrap().release().await.unwrap();
}

#[redis_lock(key = "around", ttl = SHORT, wait = SOON, manager = locks)]
async fn outer(
    locks: &LockManager,
    started: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
) -> Result<(), LockError> {
    inner(locks, started, ended).await
}

#[redis_lock(key = "inside", ttl = SHORT, wait = SOON, on_cancel = "finish", manager = locks)]
async fn inner(
    locks: &LockManager,
    started: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
) -> Result<(), LockError> {
    started.send(()).expect("the test waits");
    ended.await.expect("the test ends the body");
    Ok(())
}
