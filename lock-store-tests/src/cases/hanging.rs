//! Calls that hang: their future is kept but no longer polled, or their executor is blocked.
//!
//! A dropped call cleans up after itself. A call that hangs runs no code at all, while its process lives on and keeps
//! renewing. So these tests *park* a call after each of its polls in turn, and check that its locks become free anyway.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use lock_runtime::{Lease, LockError, LockGuard, LockManager};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{sleep, timeout};

use crate::fixture::Fixture;
use crate::steps::{DAY, Polled, SOON, await_census, eventually, ms, pair, park_after};

/// The ttl of the calls that hang. They wait for a day, so it is not their `wait` that frees a lock.
const TTL: Duration = ms(2_000);

/// Parks calls for one key and for several, and a stream.
pub async fn frees_the_locks_of_a_call_that_hangs(store: &dyn Fixture) {
    let managers = (store.connect().await, store.connect().await);
    sweep(managers, &[Shape::OneKey, Shape::SeveralKeys, Shape::Stream]).await;
}

/// Parks deliveries. One that hangs after its work is recorded all the same.
pub async fn frees_the_lock_of_a_delivery_that_hangs(store: &dyn Fixture) {
    sweep(pair(store).await, &[Shape::Once]).await;
}

/// Parks members of a group.
pub async fn frees_the_permit_of_a_member_that_hangs(store: &dyn Fixture) {
    sweep(pair(store).await, &[Shape::Permit]).await;
}

/// Parks many waiters for one key. Handing the lock to each of them for a ttl would take longer than the test waits.
pub async fn skips_a_queue_of_waiters_that_hang(store: &dyn Fixture) {
    let (key, locks, others) = ("hanging:queue", store.connect().await, store.connect().await);
    let holder = others.lock(key).await.unwrap();
    let waiter = |_| locks.lock(key).ttl(TTL).wait(DAY).into_future();
    let mut waiters = Box::pin(join_all((0..30).map(waiter)));
    tokio::select! {
        ended = &mut waiters => panic!("the waiters have ended: {ended:?}"),
        () = await_census(&others, key, (1, 30)) => {}
    }
    holder.release().await.unwrap();
    release(take(&others, vec![key.to_owned()]).await).await;
}

/// Parks a lookup with a long reply at every poll. It shares its connection with the other calls of its manager.
pub async fn serves_calls_beside_a_look_up_that_hangs(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let keys = (0..100).map(|number| format!("hanging:listed:{number:0>400}"));
    let listed = others.lock_all(keys).await.unwrap();
    // The later polls look up one holder after another, in the same way.
    for polls in 1..=6 {
        let manager = locks.clone();
        let list = async move { manager.list("hanging:listed:").await.map(drop) };
        let _parked = park_after(list.boxed(), polls).await;
        locks.lock("hanging:beside").await.unwrap().release().await.unwrap();
    }
    listed.release().await.unwrap();
}

type Call = BoxFuture<'static, Result<(), LockError>>;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Shape {
    OneKey,
    SeveralKeys,
    Stream,
    Once,
    Permit,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Hang {
    /// The future is no longer polled, but the tasks of its connection still run.
    Future,
    /// Nothing runs on the call's runtime.
    Executor,
}

/// One call, which has keys of its own.
#[derive(Debug)]
struct Case {
    shape: Shape,
    keys: Vec<String>,
    is_done: AtomicBool,
    /// The lease with which another manager has taken the keys over.
    successor: OnceLock<Lease>,
}

impl Case {
    /// Takes the lock, works, and releases the lock.
    async fn call(self: Arc<Self>, locks: LockManager) -> Result<(), LockError> {
        let request = match self.shape {
            Shape::OneKey => locks.lock(&self.keys[0]),
            Shape::SeveralKeys => locks.lock_all(&self.keys),
            // The only shape that can hang during its work, which nothing but `max_hold` limits.
            Shape::Stream => locks.lock(&self.keys[0]).max_hold(TTL),
            Shape::Once => locks.lock(&self.keys[0]).once(DAY),
            Shape::Permit => locks.lock(&self.keys[0]).permits(2),
        };
        let guard = request.ttl(TTL).wait(DAY).await?;
        let work = || {
            assert!(self.successor.get().is_none_or(Lease::is_lost), "two holders: {self:?}");
        };
        if self.shape == Shape::Stream {
            let items = stream::iter(0..2).then(|_| yield_now()).map(|()| work());
            return guard.stream(items.map(Ok)).try_collect().await;
        }
        guard.run(async { work() }).await?;
        if self.shape == Shape::Once {
            guard.mark_done();
            self.is_done.store(true, Ordering::SeqCst);
        }
        guard.release().await
    }
}

/// Lets calls of these shapes hang in both ways, at the same time.
async fn sweep((locks, others): (LockManager, LockManager), shapes: &'static [Shape]) {
    let check = |hang| hang_and_resume(&locks, &others, shapes, hang);
    tokio::join!(check(Hang::Future), check(Hang::Executor));
}

/// Parks calls on a runtime of their own, takes their locks over, and then lets them go on.
async fn hang_and_resume(
    locks: &LockManager,
    others: &LockManager,
    shapes: &'static [Shape],
    hang: Hang,
) {
    let ((report, reported), (resume, resumed)) = (oneshot::channel(), mpsc::channel::<()>());
    let managers = (locks.clone(), others.clone());
    let callers = async move {
        let rounds = shapes.iter().flat_map(|&shape| [(shape, false), (shape, true)]);
        let park = |(shape, has_rival)| park_at_each_poll(&managers, shape, has_rival, hang);
        let (cases, mut calls): (Vec<_>, Vec<_>) =
            join_all(rounds.map(park)).await.into_iter().flatten().unzip();
        if hang == Hang::Executor {
            // With one more poll, each call leaves a request to its connection, whose task then does not run.
            calls.retain_mut(|call| call.now_or_never().is_none());
            report.send(cases).unwrap();
            let _ = resumed.recv();
        } else {
            report.send(cases).unwrap();
            let _ = spawn_blocking(move || resumed.recv()).await;
        }
        // A call may fail after its pause, but it has to end.
        timeout(SOON * 3, join_all(calls)).await.expect("a call does not end after its pause");
    };
    let callers = spawn_blocking(|| {
        Builder::new_current_thread().enable_all().build().unwrap().block_on(callers);
    });
    let cases: Vec<Arc<Case>> = reported.await.unwrap();

    let take_over = async |case: &Arc<Case>| {
        // The call's own manager competes too, because the call may hold up others within its process.
        let own = async { release(take(locks, case.keys.clone()).await).await };
        let other = async { release(take(others, case.keys.clone()).await).await };
        tokio::join!(own, other);
        if case.is_done.load(Ordering::SeqCst) {
            let is_recorded = async || others.record(&case.keys[0]).await.unwrap().is_some();
            eventually(&format!("{case:?} is recorded"), SOON, is_recorded).await;
        }
        let guard = take(others, case.keys.clone()).await;
        case.successor.set(guard.lease()).unwrap();
        guard
    };
    let guards = join_all(cases.iter().map(take_over)).await;

    // Some calls now find a grant that arrived long ago. They get time to act on it, which they must not.
    drop(resume);
    sleep(ms(200)).await;
    join_all(guards.into_iter().map(release)).await;
    callers.await.unwrap();
}

/// Parks one call after its first poll, the next after its second, and so on, until a call succeeds before that. With
/// `has_rival`, each call has to wait for its last key.
async fn park_at_each_poll(
    (locks, others): &(LockManager, LockManager),
    shape: Shape,
    has_rival: bool,
    hang: Hang,
) -> Vec<(Arc<Case>, Call)> {
    let mut parked = Vec::new();
    for polls in 1..100 {
        let count = if shape == Shape::SeveralKeys { 2 } else { 1 };
        let key = |number| format!("hanging:{hang:?}:{shape:?}:{has_rival}:{polls}:{number}");
        let (is_done, successor) = Default::default();
        let case =
            Arc::new(Case { shape, keys: (0..count).map(key).collect(), is_done, successor });
        let rival = if has_rival { Some(take(others, vec![key(count - 1)]).await) } else { None };
        // A task of its own, so that only its own progress counts as a poll.
        let call = tokio::spawn(park_after(Arc::clone(&case).call(locks.clone()).boxed(), polls));
        if let Some(rival) = rival {
            sleep(ms(30)).await; // the call usually waits by then
            release(rival).await;
        }
        match call.await.unwrap() {
            Polled::Parked(call) => parked.push((case, call)),
            Polled::Ended(Ok(())) => return parked,
            // A busy machine may be too slow for the short ttl.
            Polled::Ended(Err(error)) => {
                assert!(error.is_lost() || error.is_unavailable(), "{error}");
            }
        }
    }
    panic!("a call of the shape {shape:?} never succeeds");
}

/// Takes keys that have to become free soon. A limited `wait` would end with one last try, which could hide that the
/// call was held up in its process until then.
async fn take(locks: &LockManager, keys: Vec<String>) -> LockGuard {
    let take = async {
        loop {
            match locks.lock_all(&keys).wait_forever().await {
                Ok(guard) => return guard,
                Err(error) => assert!(error.is_unavailable(), "{error}"),
            }
            sleep(ms(100)).await;
        }
    };
    timeout(SOON * 2, take).await.unwrap_or_else(|_| panic!("{keys:?} stay taken"))
}

/// Releases a lock. If the reply is late on a busy machine, the release goes on in the background.
async fn release(guard: LockGuard) {
    if let Err(error) = guard.release().await {
        assert!(error.is_unavailable(), "{error}");
    }
}
