//! `on_loss`, on the paused clock. Each body sleeps for the given number of seconds, and returns that number.

use std::time::Duration;

use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, LossCause, redis_lock};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

// With `once`, a key without a placeholder has to be a constant.
const A: &str = "a";

type Slept = Result<u32, LockError>;

const SECOND: Duration = Duration::from_secs(1);

async fn work(seconds: u32) -> Slept {
    sleep(SECOND * seconds).await;
    Ok(seconds)
}

#[redis_lock(key = "a", ttl = "5s", on_loss = "stop")]
async fn stopping(seconds: u32) -> Slept {
    work(seconds).await
}

#[redis_lock(key = "a", ttl = "5s", max_hold = "1m", on_loss = "finish", on_cancel = "stop")]
async fn plain(seconds: u32) -> Slept {
    work(seconds).await
}

#[redis_lock(keys = ["0", "a"], ttl = "5s", max_hold = "1m", on_loss = "finish", on_cancel = "stop")]
async fn keys(seconds: u32) -> Slept {
    work(seconds).await
}

#[redis_lock(
    key = "a",
    ttl = "5s",
    max_hold = "1m",
    permits = 2,
    on_loss = "finish",
    on_cancel = "stop"
)]
async fn permits(seconds: u32) -> Slept {
    work(seconds).await
}

#[redis_lock(
    key = "a",
    ttl = "5s",
    max_hold = "1m",
    shared,
    on_loss = "finish",
    on_cancel = "stop"
)]
async fn shared(seconds: u32) -> Slept {
    work(seconds).await
}

#[redis_lock(
    key = "a",
    ttl = "5s",
    max_hold = "1m",
    wait = "1s",
    hot,
    on_loss = "finish",
    on_cancel = "stop"
)]
async fn hot(seconds: u32) -> Slept {
    work(seconds).await
}

#[redis_lock(key = A, ttl = "5s", max_hold = "1m", once = "1d", replay, on_loss = "finish", on_cancel = "stop")]
async fn replay(seconds: u32) -> Slept {
    work(seconds).await
}

#[redis_lock(key = A, ttl = "5s", max_hold = "1m", renew = false, once = "1d", done = Ok(0), on_loss = "finish", on_cancel = "stop")]
async fn unrenewed_once(seconds: u32) -> Slept {
    work(seconds).await
}

const KINDS: [&str; 7] = ["plain", "keys", "permits", "shared", "hot", "replay", "unrenewed_once"];

/// Starts a call on a new store, and returns when its body has run for a second.
async fn start(kind: &'static str, seconds: u32) -> (TestStore, LockManager, JoinHandle<Slept>) {
    let store = TestStore::new();
    let locks = store.manager();
    let call = tokio::spawn(locks.scope(async move {
        match kind {
            "stopping" => stopping(seconds).await,
            "plain" => plain(seconds).await,
            "keys" => keys(seconds).await,
            "permits" => permits(seconds).await,
            "shared" => shared(seconds).await,
            "hot" => hot(seconds).await,
            "replay" => replay(seconds).await,
            "unrenewed_once" => unrenewed_once(seconds).await,
            _ => unreachable!(),
        }
    }));
    sleep(SECOND).await;
    (store, locks, call)
}

async fn cause(call: JoinHandle<Slept>) -> LossCause {
    match call.await.unwrap() {
        Err(LockError::Lost { cause, .. }) => cause,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn stops_the_body_if_asked_to() {
    let (store, _, call) = start("stopping", 20).await;
    store.take_away("a");
    assert_eq!(cause(call).await, LossCause::Taken);
}

#[tokio::test(start_paused = true)]
async fn finishes_and_leaves_the_next_holder_alone() {
    for kind in KINDS {
        let (store, locks, call) = start(kind, 20).await;
        store.take_away("a");
        let rival = store.peer().manager().lock("a").await.unwrap();

        assert_eq!(call.await.unwrap().expect(kind), 20);

        assert_eq!(locks.stats().lost, 1, "{kind}");
        sleep(SECOND).await;
        rival.release().await.expect(kind);
    }
}

#[tokio::test(start_paused = true)]
async fn finishes_while_the_store_stays_down() {
    for kind in KINDS {
        let (store, _, call) = start(kind, 20).await;
        store.disconnect();
        assert_eq!(call.await.unwrap().expect(kind), 20);
    }
}

#[tokio::test(start_paused = true)]
async fn stops_at_max_hold_with_and_without_a_loss() {
    for (kind, is_lost) in KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let began = Instant::now();
        let (store, _, call) = start(kind, 100).await;
        if is_lost {
            store.take_away("a");
        }
        assert_eq!(cause(call).await, LossCause::MaxHold, "{kind}");
        assert_eq!(began.elapsed(), SECOND * 60, "{kind}");
        store.assert_not_done("a");
    }
}

#[tokio::test(start_paused = true)]
async fn stops_at_the_limit_of_a_shutdown() {
    for (kind, is_lost) in KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let (store, locks, call) = start(kind, 50).await;
        if is_lost {
            store.take_away("a");
        }
        let began = Instant::now();
        locks.shutdown_within(SECOND * 10).await;
        assert_eq!(cause(call).await, LossCause::ShutDown, "{kind}");
        assert_eq!(began.elapsed().as_secs(), 9, "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn records_a_success_when_the_store_is_back() {
    let (store, locks, call) = start("replay", 20).await;
    store.disconnect();
    call.await.unwrap().unwrap();
    store.reconnect();
    sleep(SECOND * 2).await;
    assert_eq!(locks.scope(replay(1)).await.unwrap(), 20);
}

#[tokio::test(start_paused = true)]
async fn counts_a_loss_that_only_the_release_finds() {
    let (store, locks, call) = start("unrenewed_once", 2).await;
    store.take_away("a");
    assert_eq!(call.await.unwrap().unwrap(), 2);
    assert_eq!(locks.stats().lost, 1);
    store.assert_done("a");
}

#[tokio::test(start_paused = true)]
async fn keeps_the_other_keys_until_the_body_ends() {
    let (store, _, call) = start("keys", 20).await;
    store.take_away("a");
    sleep(SECOND * 18).await;
    store.assert_locked("0");
    call.await.unwrap().unwrap();
    store.assert_free("0");
}

#[tokio::test(start_paused = true)]
async fn passes_no_lost_lock_to_the_next_hot_call() {
    #[redis_lock(key = "a", ttl = "5s", wait = "1s", hot, on_loss = "finish", on_cancel = "stop")]
    async fn briefly() -> Result<(), LockError> {
        sleep(SECOND / 50).await;
        Ok(())
    }
    let store = TestStore::new();
    let (locks, peer) = (store.manager(), store.peer().manager());
    // Both calls wait behind this holder, so the first would pass its grant to the second.
    let holder = peer.lock("a").await.unwrap();
    let [first, second] = [(); 2].map(|()| tokio::spawn(locks.scope(briefly())));
    sleep(SECOND / 100).await;
    holder.release().await.unwrap();
    sleep(SECOND / 100).await;

    store.take_away("a");
    let _rival = peer.lock("a").await.unwrap();

    first.await.unwrap().unwrap();
    assert!(second.await.unwrap().unwrap_err().is_busy());
}

#[tokio::test(start_paused = true)]
async fn starts_no_body_whose_lock_is_already_lost() {
    /// `or_else` is evaluated between the grant and the body, if the function has `once`.
    #[redis_lock(
        key = "a", ttl = "5s", renew = false, once = "1d", done = Ok(0), on_loss = "finish",
        or_else = { sleep(SECOND * 6).await; Err }, on_cancel = "stop"
    )]
    async fn delayed() -> Slept {
        work(1).await
    }
    let call = tokio::spawn(TestStore::new().manager().scope(delayed()));
    assert_eq!(cause(call).await, LossCause::Expired);
}
