//! `TestStore::crash`: what stops, and what the next instance finds.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::time::{Instant, sleep};
use tokio::{join, spawn};

const SECOND: Duration = Duration::from_secs(1);

/// Counts the pieces of work that have run to their end.
#[derive(Clone, Default)]
struct Ends(Arc<AtomicU32>);

impl Ends {
    async fn work(&self) -> Result<(), LockError> {
        sleep(SECOND * 5).await;
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn count(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}

async fn crash_soon(store: &TestStore) {
    sleep(SECOND / 2).await;
    store.crash();
}

#[redis_lock(
    key = "crashed:<id>", ttl = "30s", wait = "1m", manager = locks,
    once = "1d", done = Ok(()), on_cancel = "finish", on_loss = "finish",
)]
async fn charge(locks: &LockManager, ends: Ends, id: u32) -> Result<(), LockError> {
    ends.work().await
}

#[tokio::test(start_paused = true)]
async fn stops_a_body_that_would_finish_and_keeps_its_lock() {
    let (store, ends, began) = (TestStore::new(), Ends::default(), Instant::now());
    // Not `store.manager()`, to show that any manager on the connection crashes.
    let locks = LockManager::builder().key_prefix("shop:").store(store.clone());
    let (charged, ()) = join!(charge(&locks, ends.clone(), 1), crash_soon(&store));
    assert!(charged.unwrap_err().is_lost());
    assert_eq!(began.elapsed(), SECOND / 2);

    store.reconnect();
    locks.lock("other").await.unwrap_err();
    assert!(store.manager().lock("other").await.unwrap_err().to_string().contains("`peer()`"));
    let next = LockManager::builder().key_prefix("shop:").store(store.peer());
    charge(&next, ends.clone(), 1).await.unwrap();
    assert_eq!((ends.count(), began.elapsed().as_secs()), (1, 35));
}

#[tokio::test(start_paused = true)]
async fn records_nothing_for_a_body_that_ends_right_after_the_crash() {
    #[redis_lock(key = String::from("k"), ttl = "30s", once = "1d", done = Ok(()), on_cancel = "stop")]
    async fn crash_at_the_end(store: &TestStore) -> Result<(), LockError> {
        store.crash();
        Ok(())
    }

    let store = TestStore::new();
    assert!(store.manager().scope(crash_at_the_end(&store)).await.unwrap_err().is_lost());
    sleep(SECOND * 29).await;
    store.assert_locked("k");
    sleep(SECOND * 3_600).await;
    store.assert_not_done("k");
}

#[tokio::test(start_paused = true)]
async fn drops_its_waiters_and_spares_its_peers() {
    let store = TestStore::new();
    let (dying, peer) = (store.manager(), store.peer().manager());
    let held = peer.lock("k").await.unwrap();
    let dead = spawn(dying.lock("k").wait_forever().into_future());
    sleep(SECOND / 10).await;
    let alive = spawn(peer.lock("k").wait(SECOND * 5).into_future());
    crash_soon(&store).await;
    dead.await.unwrap().unwrap_err();
    held.release().await.unwrap();
    let _granted = alive.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn leaves_a_run_without_an_outcome_or_a_report() {
    let (store, ends, due) = (TestStore::new(), Ends::default(), SystemTime::now());
    let reports = Arc::new(AtomicU32::new(0));
    let run = |store: &TestStore| {
        let reports = Arc::clone(&reports);
        let job = store.manager().job("sync").catch_up(SECOND * 3_600);
        let job = job.on_failure(move |_, _| _ = reports.fetch_add(1, Ordering::Relaxed));
        job.at([due], async |_| ends.work().await)
    };
    let began = Instant::now();
    assert!(join!(run(&store), crash_soon(&store)).0.unwrap_err().is_lost());
    assert_eq!((began.elapsed(), reports.load(Ordering::Relaxed)), (SECOND / 2, 0));

    run(&store.peer()).await.unwrap();
    // The ttl, the wait for a late record that follows only a crash, and the work.
    assert_eq!((ends.count(), began.elapsed().as_secs()), (1, 30 + 3 + 5));
}

#[tokio::test(start_paused = true)]
async fn stops_a_leader_before_it_sees_a_shutdown() {
    let (store, mut has_stepped_down) = (TestStore::new(), false);
    let lead = store.manager().lead("leader", async |term| {
        term.stopping().await;
        has_stepped_down = true;
        Ok::<_, LockError>(())
    });
    assert!(join!(lead, crash_soon(&store)).0.unwrap_err().is_lost());
    assert!(!has_stepped_down);
    store.assert_locked("leader");
}
