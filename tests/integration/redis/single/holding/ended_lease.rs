//! What a guard and its `Lease` report once the lease has ended.

use futures_util::FutureExt as _;
use lock_runtime::{LockManager, LossCause};
use tokio::time::advance;

use crate::support::ms;

#[tokio::test(start_paused = true)]
async fn reports_the_end_of_the_hold_to_a_view() {
    let locks = LockManager::in_memory();
    let guard = locks.lock("k").await.unwrap();
    let lease = guard.lease();
    assert!(!lease.is_lost());

    let (released, cause) = tokio::join!(guard.release(), lease.lost());

    released.unwrap();
    assert_eq!(cause, LossCause::Released);
    assert!(lease.is_lost());
    assert!(lease.remaining().is_zero());
}

#[tokio::test(start_paused = true)]
async fn reports_a_loss_when_work_ends_after_the_lease() {
    let locks = LockManager::in_memory();
    let guard = locks.lock("k").ttl(ms(150)).renew(false).await.unwrap();
    // The time passes within one poll, as it does for work that blocks its thread.
    let work = async { advance(ms(300)).now_or_never() };
    let error = guard.run(work).await.unwrap_err();
    assert!(error.is_lost(), "{error}");
}
