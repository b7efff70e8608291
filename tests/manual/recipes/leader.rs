//! The leader of `docs/guide/leader.md`, whose work cannot hang.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lock_runtime::tasks::Term;
use lock_runtime::testing::TestStore;
use lock_runtime::{LockManager, redis_lock};
use tokio::time::{sleep, timeout};

fn start_leader(locks: &LockManager, outbox: Outbox) {
    tokio::spawn(locks.lead("leader", async move |term| process_queue(term, &outbox).await));
}

async fn process_queue(term: Term, outbox: &Outbox) -> anyhow::Result<()> {
    loop {
        tokio::select! {
            biased; // A shutdown goes first.
            () = term.stopping() => return Ok(()),
            () = sleep(Duration::from_secs(1)) => {}
        }
        timeout(Duration::from_secs(5), outbox.send_batch()).await??;
    }
}

/// One instance's view of the outbox. A batch takes two seconds, unless the instance's connection hangs.
#[derive(Clone, Default)]
struct Outbox {
    hangs: bool,
    batches: Arc<AtomicU32>,
}

impl Outbox {
    async fn send_batch(&self) -> anyhow::Result<()> {
        if self.hangs {
            pending::<()>().await;
        }
        sleep(Duration::from_secs(2)).await;
        self.batches.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn batches(&self) -> u32 {
        self.batches.load(Ordering::Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn replaces_a_leader_whose_batch_hangs() {
    let (store, healthy) = (TestStore::new(), Outbox::default());
    start_leader(&store.manager(), Outbox { hangs: true, ..Outbox::default() });
    sleep(Duration::from_secs(1)).await;
    start_leader(&store.peer().manager(), healthy.clone());

    sleep(Duration::from_secs(4)).await;
    assert_eq!(healthy.batches(), 0);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(healthy.batches(), 1);
}

#[tokio::test(start_paused = true)]
async fn finishes_the_batch_at_a_shutdown() {
    let (store, outbox) = (TestStore::new(), Outbox::default());
    let locks = store.manager();
    start_leader(&locks, outbox.clone());
    sleep(Duration::from_secs(2)).await;

    locks.shutdown_within(Duration::from_secs(9)).await;

    assert_eq!(outbox.batches(), 1);
    store.assert_free("leader");
}

#[redis_lock(
    key = "token:<id>",
    ttl = "30s",
    wait = "10s",
    max_hold = "1m",
    on_loss = "finish",
    on_cancel = "finish"
)]
async fn refresh(accounts: Accounts, id: u64) -> anyhow::Result<()> {
    let token = accounts.exchange_token(id).await?; // the old token is now void
    accounts.save_token(id, token).await
}

async fn refresh_step(accounts: &Accounts, id: u64) -> anyhow::Result<()> {
    // `scope` passes the manager on to the new task.
    let task = tokio::spawn(LockManager::current()?.scope(refresh(accounts.clone(), id)));
    timeout(Duration::from_secs(5), task).await?? // ends the wait, but not the task
}

/// The provider voids a token at once, and takes six seconds to send the new one.
#[derive(Clone, Default)]
struct Accounts {
    valid: Arc<AtomicU32>,
    saved: Arc<AtomicU32>,
}

impl Accounts {
    async fn exchange_token(&self, _id: u64) -> anyhow::Result<u32> {
        let old = self.valid.fetch_add(1, Ordering::Relaxed);
        anyhow::ensure!(old == self.saved.load(Ordering::Relaxed), "invalid_grant");
        sleep(Duration::from_secs(6)).await;
        Ok(old + 1)
    }

    async fn save_token(&self, _id: u64, token: u32) -> anyhow::Result<()> {
        sleep(Duration::from_millis(10)).await;
        self.saved.store(token, Ordering::Relaxed);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn saves_the_token_after_a_timeout_and_after_a_loss() {
    for lost in [&[][..], &["leader", "token:7"]] {
        let (store, accounts) = (TestStore::new(), Accounts::default());
        let (locks, state) = (store.manager(), accounts.clone());
        tokio::spawn(
            locks.scope(locks.lead("leader", async move |_| refresh_step(&state, 7).await)),
        );
        sleep(Duration::from_secs(1)).await;
        for key in lost {
            store.take_away(*key);
        }

        locks.shutdown_within(Duration::from_secs(9)).await;

        assert_eq!(accounts.saved.load(Ordering::Relaxed), 1, "{lost:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn saves_the_token_in_a_job_that_loses_its_lock() {
    let (store, accounts) = (TestStore::new(), Accounts::default());
    let (locks, state) = (store.manager(), accounts.clone());
    let job = locks.job("sync");
    tokio::spawn(job.every(Duration::from_secs(60), async move |_| refresh_step(&state, 7).await));
    while accounts.valid.load(Ordering::Relaxed) == 0 {
        sleep(Duration::from_secs(1)).await;
    }

    store.take_away("sync");
    locks.shutdown_within(Duration::from_secs(9)).await;

    assert_eq!(accounts.saved.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn saves_the_token_for_a_caller_that_is_dropped() {
    let (locks, accounts) = (LockManager::in_memory(), Accounts::default());
    let call = locks.scope(refresh(accounts.clone(), 7));
    assert!(timeout(Duration::from_secs(1), call).await.is_err());

    locks.shutdown_within(Duration::from_secs(9)).await;

    assert_eq!(accounts.saved.load(Ordering::Relaxed), 1);
}

/// Unlike a job, a leader is elected again after each error, so it needs no loop around its inner lock.
#[tokio::test(start_paused = true)]
async fn leader_repeats_a_step_after_a_crash_and_an_outage() {
    for is_crash in [true, false] {
        let (store, accounts) = (TestStore::new(), Accounts::default());
        let (locks, state) = (store.manager(), accounts.clone());
        if is_crash {
            // The lock that a crashed leader has left behind.
            let crashed = store.peer();
            let guard = crashed.manager().lock("token:7").await.unwrap();
            crashed.disconnect();
            drop(guard);
        }
        tokio::spawn(locks.lead("leader", async move |_| {
            sleep(Duration::from_secs(2)).await;
            refresh_step(&state, 7).await
        }));
        sleep(Duration::from_secs(1)).await;
        if !is_crash {
            store.disconnect();
        }

        sleep(Duration::from_secs(10)).await;
        assert_eq!(accounts.saved.load(Ordering::Relaxed), 0);
        store.reconnect();
        sleep(Duration::from_secs(40)).await;

        assert!(accounts.saved.load(Ordering::Relaxed) > 0, "{is_crash}");
    }
}
