//! What many requests share: leases and transactions.

use futures_util::future::join_all;
use harness::{Etcd, Proxy};
use lock_runtime::{LockError, LockGuard, LockManager};

use super::compact;
use crate::support::{connect, ms, wait_until};

/// Requests `count` locks at once.
async fn take(locks: &LockManager, key: &str, count: usize) -> Vec<Result<LockGuard, LockError>> {
    join_all((0..count).map(|number| locks.lock(format!("{key}{number}")).into_future())).await
}

/// Returns a text for each lease that lists its keys.
pub(super) fn leases(etcd: &Etcd) -> Vec<String> {
    super::leases(etcd).iter().map(|lease| super::describe_lease(etcd, lease)).collect()
}

#[tokio::test]
async fn limits_the_locks_of_a_lease_in_a_burst() {
    let etcd = Etcd::start_alone(&[]).await;
    let _guards = take(&connect(etcd.url()).await, "k", 1_100).await;
    let mut counts: Vec<_> = leases(&etcd).iter().map(|keys| keys.matches("/k").count()).collect();
    counts.sort_unstable();
    assert_eq!(counts, [100, 1_000]);
}

#[tokio::test]
async fn limits_the_bytes_of_a_lease() {
    let etcd = Etcd::start_alone(&[]).await;
    let guards = take(&connect(etcd.url()).await, &"dir/".repeat(750), 150).await;
    assert!(guards.iter().all(Result::is_ok));
    let largest = leases(&etcd).iter().map(String::len).max().unwrap();
    assert!(largest < 410_000, "{largest} bytes");
}

#[tokio::test]
async fn works_with_a_low_limit_for_transactions() {
    let etcd = Etcd::start_alone(&["--max-txn-ops=4"]).await;
    assert!(take(&connect(etcd.url()).await, "k", 50).await.iter().all(Result::is_ok));
}

/// etcd executes the request that exceeds the quota, and replies with an error.
#[tokio::test]
async fn leaves_no_lock_when_the_space_runs_out() {
    let etcd =
        Etcd::start_alone(&["--quota-backend-bytes=500000", "--backend-batch-limit=1"]).await;
    let locks = connect(etcd.url()).await;
    let held = locks.lock("held").await.unwrap();
    let fill = async |task| {
        let key = format!("{task:01000}");
        while let Ok(guard) = locks.lock(&key).await {
            let _ = guard.release().await;
        }
    };
    join_all((0..64).map(fill)).await;

    compact(&etcd);
    etcd.ctl(&["defrag"]);
    let granted = take(&locks, "k", 20).await.iter().flatten().count();
    assert_eq!(granted, 0, "the alarm applies to batches");
    etcd.ctl(&["alarm", "disarm"]);
    wait_until("one lock is left", async || locks.list("").await.unwrap().len() == 1).await;
    held.release().await.unwrap();
}

#[tokio::test]
async fn reads_only_the_end_of_a_long_queue_for_a_permit() {
    let etcd = Etcd::start_alone(&[]).await;
    let (locks, proxy) = (connect(etcd.url()).await, Proxy::start(etcd.addr(0)));
    let readers = join_all((0..300).map(|_| locks.lock("k").shared().into_future())).await;
    assert!(readers.iter().all(Result::is_ok));
    let url = format!("etcd://{}", proxy.addr());
    let late = connect(url).await;
    assert!(late.lock("k").permits(3).wait(ms(300)).await.unwrap_err().is_busy());
    // The names of the readers alone have 14,000 bytes.
    assert!(proxy.sent_by_server() < 7_000, "{} bytes", proxy.sent_by_server());
}
