//! Calls with `hot`.

use std::sync::{Arc, Mutex};

use contract::Token;
use futures_util::future::join_all;
use tokio::task::JoinHandle;

use super::*;
use crate::manager::hot::line::{CHECK_IN, MAX_RUN, MAX_UNPOLLED};

const MS: Duration = Duration::from_millis(1);

type Waiter = JoinHandle<Result<LockGuard, LockError>>;

fn hot(locks: &LockManager) -> LockRequest {
    locks.lock("k").wait(SECOND * 60).hot()
}

fn token(guard: &LockGuard) -> Token {
    guard.lease().token().unwrap()
}

/// Starts a request, and returns when it waits.
async fn line_up(request: LockRequest) -> Waiter {
    let waiter = tokio::spawn(request.into_future());
    sleep(MS).await;
    waiter
}

/// Returns the first guard of a run, and the requests that were lined up behind it.
async fn run_of<const N: usize>(
    store: &TestStore,
    first: LockRequest,
    others: [LockRequest; N],
) -> (LockGuard, [Waiter; N]) {
    let rival = store.peer().manager().lock("k").await.unwrap();
    let first = line_up(first).await;
    let mut waiters = Vec::new();
    for request in others {
        waiters.push(line_up(request).await);
    }
    rival.release().await.unwrap();
    (first.await.unwrap().unwrap(), waiters.try_into().unwrap())
}

#[tokio::test(start_paused = true)]
async fn serves_a_run_in_order_and_later_calls_after_other_processes() {
    let store = TestStore::new();
    let locks = store.manager();
    let (first, [second, third]) = run_of(&store, hot(&locks), [hot(&locks), hot(&locks)]).await;
    let late = line_up(hot(&locks)).await;
    let other = line_up(store.peer().manager().lock("k").wait(SECOND)).await;

    let (run, view) = (token(&first), first.lease());
    first.release().await.unwrap();
    assert!(view.is_lost(), "the work of a call has to stop when it passes the lock on");
    for waiter in [second, third] {
        let guard = waiter.await.unwrap().unwrap();
        assert_eq!(token(&guard), run);
        assert_eq!(locks.stats().held, 1);
        guard.release().await.unwrap();
    }
    let other = other.await.unwrap().unwrap();
    assert!(!late.is_finished());
    other.release().await.unwrap();
    let late = late.await.unwrap().unwrap();
    assert_ne!(token(&late), run);
    late.release().await.unwrap();

    store.assert_free("k");
    let stats = locks.stats();
    assert_eq!((stats.granted, stats.passed_on, stats.held, stats.waiting), (4, 2, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn ends_a_run_after_its_time() {
    let store = TestStore::new();
    let locks = store.manager();
    let rival = store.peer().manager().lock("k").await.unwrap();
    let tokens = Arc::new(Mutex::new(Vec::new()));
    let call = async || {
        let guard = hot(&locks).await.unwrap();
        tokens.lock().unwrap().push(token(&guard));
        sleep(MAX_RUN * 2 / 5).await;
        guard.release().await.unwrap();
    };
    let leave = async {
        sleep(MS).await;
        rival.release().await.unwrap();
    };
    tokio::join!(join_all((0..7).map(|_| call())), leave);
    let tokens = tokens.lock().unwrap();
    assert!(tokens.chunk_by(|a, b| a == b).map(<[_]>::len).eq([3, 3, 1]));
}

#[tokio::test(start_paused = true)]
async fn passes_nothing_on_from_work_that_was_stopped() {
    for ending in ["dropped", "max_hold", "taken", "other ttl"] {
        let store = TestStore::new();
        let locks = store.manager();
        let next = hot(&locks).ttl(SECOND * if ending == "other ttl" { 31 } else { 30 });
        let (first, [next]) = run_of(&store, hot(&locks).max_hold(MS * 10), [next]).await;
        let run = token(&first);
        match ending {
            "dropped" => drop(first),
            "other ttl" => first.release().await.unwrap(),
            _ => {
                if ending == "taken" {
                    store.take_away("k");
                }
                first.lost().await;
                assert!(first.release().await.unwrap_err().is_lost());
            }
        }
        let next = timeout(MS * 5, next).await.expect(ending).unwrap().unwrap();
        assert_ne!(token(&next), run, "{ending}");
    }
}

#[tokio::test(start_paused = true)]
async fn gives_each_call_its_own_limit_and_renews_for_it() {
    let store = TestStore::new();
    let locks = store.manager();
    let (first, [second]) =
        run_of(&store, hot(&locks).max_hold(MS * 30), [hot(&locks).max_hold(SECOND * 100)]).await;
    sleep(MS * 20).await;
    first.release().await.unwrap();
    let (second, began) = (second.await.unwrap().unwrap(), Instant::now());
    assert_eq!(locks.stats().passed_on, 1);
    assert_eq!(second.lost().await, LossCause::MaxHold);
    assert_eq!(began.elapsed(), SECOND * 100);
}

#[tokio::test(start_paused = true)]
async fn counts_a_passed_lease_from_the_grant_of_its_run() {
    let store = TestStore::new();
    let locks = store.manager();
    let (first, [second]) = run_of(&store, hot(&locks), [hot(&locks)]).await;
    sleep(MS * 20).await;
    let left = first.remaining();
    first.release().await.unwrap();
    assert_eq!(second.await.unwrap().unwrap().remaining(), left);
}

#[tokio::test(start_paused = true)]
async fn reports_a_loss_in_the_store_to_the_last_call() {
    let store = TestStore::new();
    let locks = store.manager();
    let (first, [last]) = run_of(&store, hot(&locks), [hot(&locks)]).await;
    assert!(locks.force_release("k", &token(&first).to_string()).await.unwrap());
    first.release().await.unwrap();
    assert!(last.await.unwrap().unwrap().release().await.unwrap_err().is_lost());
}

#[tokio::test(start_paused = true)]
async fn ends_each_wait_in_the_line_with_busy() {
    let store = TestStore::new();
    let (locks, began) = (store.manager(), Instant::now());
    let rival = store.peer().manager().lock("k").await.unwrap();
    let call = async |millis| {
        let error = hot(&locks).wait(MS * millis).await.unwrap_err();
        let LockError::Busy { holder: Some(holder), .. } = error else { panic!("{error}") };
        assert_eq!(*holder, token(&rival).to_string());
        assert_eq!(began.elapsed(), MS * millis);
    };
    join_all([2_000, 0, 700, 3_000].map(call)).await;
}

#[tokio::test(start_paused = true)]
async fn keeps_the_position_of_a_line_whose_calls_give_up() {
    let store = TestStore::new();
    let (locks, others) = (store.manager(), store.peer().manager());
    let rival = others.lock("k").await.unwrap();
    let mut calls = Vec::new();
    let mut later = None;
    for n in 0..10 {
        calls.push(line_up(hot(&locks).wait(SECOND)).await);
        sleep(SECOND * 2 / 5).await;
        if n == 4 {
            later = Some(line_up(others.lock("k").wait_forever()).await);
        }
    }
    rival.release().await.unwrap();
    for (n, call) in calls.into_iter().enumerate() {
        match call.await.unwrap() {
            Ok(guard) if n >= 8 => guard.release().await.unwrap(),
            result => assert!(n < 8 && result.is_err_and(|error| error.is_busy()), "{n}"),
        }
    }
    later.unwrap().await.unwrap().unwrap().release().await.unwrap();
    store.assert_free("k");
}

#[tokio::test(start_paused = true)]
async fn leaves_the_queue_with_the_last_call_of_a_line() {
    for is_shutdown in [false, true] {
        let store = TestStore::new();
        let (locks, others) = (store.manager(), store.peer().manager());
        let _rival = others.lock("k").await.unwrap();
        let waiters = async || others.waiters("k").await.unwrap().unwrap().len();
        let (first, last) = (line_up(hot(&locks).wait(SECOND)).await, line_up(hot(&locks)).await);
        assert!(first.await.unwrap().unwrap_err().is_busy());
        sleep(MS).await;
        assert_eq!(waiters().await, 1);
        if is_shutdown {
            locks.shutdown_within(SECOND * 9).await;
        } else {
            last.abort();
            sleep(MS).await;
        }
        assert_eq!(waiters().await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn fails_the_whole_line_after_one_outage() {
    let store = TestStore::new();
    let (locks, began) = (store.manager(), Instant::now());
    store.disconnect();
    let errors = join_all((0..20).map(|_| hot(&locks).into_future())).await;
    assert!(errors.iter().all(|error| error.as_ref().is_err_and(LockError::is_unavailable)));
    assert!((SECOND * 5..SECOND * 6).contains(&began.elapsed()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn outlasts_an_outage_that_ends_the_wait_of_the_first_call() {
    let store = TestStore::new();
    let locks = store.manager();
    store.disconnect();
    let (first, second) = (line_up(hot(&locks).wait(SECOND)).await, line_up(hot(&locks)).await);
    sleep(SECOND * 3).await;
    store.reconnect();
    assert!(first.await.unwrap().unwrap_err().is_unavailable());
    second.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn skips_all_calls_that_are_not_polled_at_once() {
    let store = TestStore::new();
    let locks = store.manager();
    let holder = hot(&locks).await.unwrap();
    let mut parked: Vec<_> = (0..100).map(|_| hot(&locks).into_future()).collect();
    assert!(parked.iter_mut().all(|call| call.now_or_never().is_none()));
    let polled = line_up(hot(&locks)).await;
    holder.release().await.unwrap();

    let guard = timeout(MAX_UNPOLLED + CHECK_IN, polled).await.unwrap().unwrap().unwrap();
    guard.release().await.unwrap();
    // They have not failed, and go on when they are polled again.
    join_all(parked.into_iter().map(async |call| call.await.unwrap().release().await.unwrap()))
        .await;
}

#[tokio::test(start_paused = true)]
async fn takes_the_lock_back_from_a_call_that_is_not_polled() {
    for is_dropped in [false, true] {
        let store = TestStore::new();
        let locks = store.manager();
        let rival = store.peer().manager().lock("k").await.unwrap();
        let first = line_up(hot(&locks)).await;
        let mut parked = hot(&locks).into_future();
        assert!((&mut parked).now_or_never().is_none());
        let last = line_up(hot(&locks)).await;
        rival.release().await.unwrap();
        first.await.unwrap().unwrap().release().await.unwrap();
        store.assert_locked("k");

        let parked = Some(parked).filter(|_| !is_dropped);
        let limit = if is_dropped { MS } else { MAX_RUN + CHECK_IN };
        let last = timeout(limit, last).await.unwrap().unwrap().unwrap();
        if let Some(mut parked) = parked {
            assert!(timeout(SECOND, &mut parked).await.is_err(), "two calls hold the lock");
            last.release().await.unwrap();
            parked.await.unwrap().release().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn refuses_a_passed_lease_that_has_run_out() {
    let store = TestStore::new();
    let locks = store.manager();
    let rival = store.peer().manager().lock("k").await.unwrap();
    let first = line_up(hot(&locks).ttl(SECOND)).await;
    let mut parked = hot(&locks).ttl(SECOND).into_future();
    assert!((&mut parked).now_or_never().is_none());
    rival.release().await.unwrap();
    first.await.unwrap().unwrap().release().await.unwrap();

    let other = store.peer().manager().lock("k").wait(SECOND * 2).await.unwrap();
    assert!(timeout(SECOND, &mut parked).await.is_err(), "two calls hold the lock");
    other.release().await.unwrap();
    parked.await.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn ends_the_run_at_a_shutdown() {
    let store = TestStore::new();
    let locks = store.manager();
    let (first, [second]) = run_of(&store, hot(&locks), [hot(&locks)]).await;
    let ((), released) = tokio::join!(locks.shutdown_within(SECOND * 5), first.release());
    released.unwrap();
    assert!(matches!(second.await.unwrap(), Err(LockError::NotConfigured { .. })));
    store.assert_free("k");
}

#[tokio::test(start_paused = true)]
async fn refuses_re_entry_and_options_that_need_a_grant_of_their_own() {
    let locks = TestStore::new().manager();
    for (request, reason) in [
        (locks.lock("k").hot(), "needs a `wait`"),
        (locks.lock_all(["k"]).wait(SECOND).hot(), "several keys"),
        (hot(&locks).fenced(), "`fenced`"),
        (hot(&locks).once(SECOND), "`once`"),
        (hot(&locks).min_hold(SECOND), "`min_hold`"),
        (hot(&locks).permits(2), "`permits`"),
        (hot(&locks).shared(), "`shared`"),
        (hot(&locks).renew(false), "`renew(false)`"),
    ] {
        let error = request.await.unwrap_err();
        assert!(matches!(error, LockError::InvalidOption { .. }), "{error}");
        assert!(error.to_string().contains(reason), "{error}");
    }
    let guard = hot(&locks).await.unwrap();
    let inner = guard.run(async { hot(&locks).await }).await.unwrap();
    assert!(matches!(inner, Err(LockError::AlreadyHeld { .. })));
}
