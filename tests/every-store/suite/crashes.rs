//! A process crashes in a burst of first calls with `once`. Each finished body without a record would run again.
//!
//! The burst has a runtime with one thread. The "crash" is that this runtime is no longer run, so that nothing more
//! leaves its connection. Another manager then counts the records.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::{mem, thread};

use lock_runtime::LockManager;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::{JoinSet, unconstrained};
use tokio::time::{sleep, timeout};

use crate::{DAY, SOON, Store, ms, unprefixed};

/// A result of this size takes the lane of large values.
const LARGE: usize = 4_000;

type Call = Pin<Box<dyn Future<Output = ()> + Send>>;

/// How the calls of a burst are polled.
#[derive(Debug, Clone, Copy)]
enum Caller {
    /// Each is a task of its own.
    Tasks,
    /// One task polls all, and only when each has a reply. That is the worst that `join_all` can do: every lock is
    /// granted before the first body runs.
    Lockstep,
}

/// With a few times more calls than the bound, in the two combinations that are hardest for it.
pub async fn bounds_the_bodies_that_a_crash_repeats(store: &dyn Store) {
    let calls = (bound(store) * 4).min(5_500);
    // PostgreSQL has no lane for large results. It takes them in small batches, which slows its acquires down too.
    let result = if store.url().starts_with("postgres") { 0 } else { LARGE };
    Burst { caller: Caller::Tasks, result, calls }.check(store).await;
    Burst { caller: Caller::Lockstep, result: 0, calls }.check(store).await;
}

/// The same bound holds for far more calls.
pub async fn nightly_bounds_the_bodies_that_a_crash_repeats(store: &dyn Store) {
    for calls in [10_000, 100_000] {
        for caller in [Caller::Tasks, Caller::Lockstep] {
            for result in [0, LARGE] {
                Burst { caller, result, calls }.check(store).await;
            }
        }
    }
}

/// Returns the figure of `lock-macros/README.md`.
fn bound(store: &dyn Store) -> usize {
    match store.url().split_once("://") {
        Some(("postgres", _)) => 768,
        Some(("etcd", _)) => 304,
        _ => 4_160,
    }
}

#[derive(Debug, Clone, Copy)]
struct Burst {
    caller: Caller,
    /// The size of each result; 0: without `replay`.
    result: usize,
    calls: usize,
}

impl Burst {
    async fn check(self, store: &dyn Store) {
        // The longest wait in a line is 30 timeouts, which has to be enough for the whole burst.
        let connect = || unprefixed().timeout(SOON * 6).connect(store.url());
        let (locks, observer) = (connect().await.unwrap(), connect().await.unwrap());
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let finished = watch::Sender::new(0);
        let run = || runtime.block_on(self.run_until_crash(&locks, &finished));
        let calls = thread::scope(|scope| scope.spawn(run).join()).unwrap();

        let recorded = observer.records(&self.prefix()).await.map(|records| records.len());

        // A crashed process releases nothing. Dropping the calls would, and would write their records.
        mem::forget((calls, runtime));
        let finished = *finished.borrow();
        let repeated = finished - recorded.unwrap();
        println!("{self:?}: {repeated} of {finished} finished bodies have no record");
        assert!(repeated <= bound(store), "{self:?}: {repeated} bodies would run again");
    }

    /// The tag in braces keeps all keys on one master of a cluster, because the bound is for each connection.
    fn prefix(self) -> String {
        format!("{{crash}}:{:?}:{}:{}:", self.caller, self.result, self.calls)
    }

    /// Starts the burst, and returns its calls at the moment of the crash.
    async fn run_until_crash(
        self,
        locks: &LockManager,
        finished: &watch::Sender<usize>,
    ) -> (JoinSet<()>, Vec<Call>) {
        locks.check().await.unwrap(); // connects
        let calls = (0..self.calls).map(|n| self.call(locks.clone(), n, finished.clone()));
        let mut finished = finished.subscribe();
        if let Caller::Lockstep = self.caller {
            let mut calls = calls.map(|call| Box::pin(unconstrained(call)) as Call).collect();
            // In etcd, the first body finishes alone, because the others wait for the lease of its record.
            poll_in_lockstep(&mut calls, || *finished.borrow() > 1).await;
            return (JoinSet::new(), calls);
        }
        let mut tasks: JoinSet<_> = calls.collect();
        while *finished.borrow_and_update() < self.calls * 9 / 10 {
            tokio::select! {
                _ = finished.changed() => {}
                Some(ended) = tasks.join_next() => ended.unwrap(),
            }
        }
        (tasks, Vec::new())
    }

    /// Makes a call with an empty body.
    async fn call(self, locks: LockManager, number: usize, finished: watch::Sender<usize>) {
        // No lease is renewed or ends during the test.
        let request = locks.lock(format!("{}{number}", self.prefix())).ttl(DAY / 12).once(DAY);
        let guard = if self.result == 0 { request } else { request.replay() }.await.unwrap();
        finished.send_modify(|count| *count += 1);
        match self.result {
            0 => guard.mark_done(),
            size => guard.mark_done_with(&"x".repeat(size)),
        }
        guard.release().await.unwrap();
    }
}

/// Polls all calls, waits until each has been woken, and repeats that until a round ends with `is_over`.
async fn poll_in_lockstep(calls: &mut Vec<Call>, is_over: impl Fn() -> bool) {
    #[derive(Default)]
    struct IsWoken(AtomicBool);
    impl Wake for IsWoken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    loop {
        let mut flags = Vec::new();
        calls.retain_mut(|call| {
            let flag = Arc::new(IsWoken::default());
            let waker = Waker::from(Arc::clone(&flag));
            let is_pending = call.as_mut().poll(&mut Context::from_waker(&waker)).is_pending();
            flags.extend(is_pending.then_some(flag));
            is_pending
        });
        if is_over() {
            return;
        }
        for flag in flags {
            let is_woken = async {
                while !flag.0.load(Ordering::Relaxed) {
                    sleep(ms(5)).await;
                }
            };
            // A call may also wait for another one, which moves only in the next round.
            if timeout(SOON, is_woken).await.is_err() {
                break;
            }
        }
    }
}
