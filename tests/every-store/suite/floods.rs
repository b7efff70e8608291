//! A flood of one kind of call must not keep a manager from serving the other kinds.
//!
//! The tests count the calls of the flood that pass another call, because a time would depend on the machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use futures_util::future::join_all;
use lock_runtime::{LockError, LockManager};
use lock_store_tests::steps::{Polled, park_after};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::{JoinSet, yield_now};

use crate::calls::Call;
use crate::{DAY, SOON, Store, unprefixed};

/// How many calls each task of a flood may finish while one other call is under way. That call needs up to ten
/// requests in a row, and each may stand behind one request of each task.
const MAX_ROUNDS: u64 = 20;
/// How many further calls may pass it. On a busy machine, the flood goes on while the server or the thread that the
/// other call needs is not running.
const MARGIN: u64 = 20_000;
/// The prefix of the calls that are made during a flood.
const BESIDE: &str = "flood:beside";

/// Floods a manager with each kind of call in turn, and with calls that are dropped.
pub async fn serves_all_calls_in_a_flood(store: &dyn Store) {
    let tasks = |kind| match kind {
        // More than PostgreSQL (256), etcd (128) and ZooKeeper (64) have requests in flight.
        Call::Duplicate | Call::Holder | Call::ForcedRelease => 260,
        // More than the window for large replies (32).
        Call::LargeReplay | Call::List => 36,
        // Calls that write are slow. This is more than a batch of etcd and ZooKeeper (16).
        _ => 20,
    };
    flood_with_each(store, tasks).await;
}

/// The same with larger floods. 20,000 is more than Redis has requests in flight.
pub async fn nightly_serves_all_calls_in_a_large_flood(store: &dyn Store) {
    let tasks = |kind| if matches!(kind, Call::Duplicate | Call::Holder) { 20_000 } else { 500 };
    flood_with_each(store, tasks).await;
}

/// Waiting records slow the calls with `once` down to one for every four records. Other calls keep their turns.
pub async fn grants_plain_locks_while_records_wait(store: &dyn Store) {
    // Records are behind when more than a batch of them waits: 256 in PostgreSQL, and fewer in the others.
    const RECORDS: u64 = 800;
    let locks = unprefixed().timeout(SOON * 6).connect(store.url()).await.unwrap();
    // With a second thread, the sender would write the records as fast as they are queued.
    let run = || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(count_records_before_grants(&locks, RECORDS))
    };
    let passed = thread::scope(|scope| scope.spawn(run).join()).unwrap();
    println!("{passed} of {RECORDS} records were written before the last grant");
    assert!(passed < RECORDS / 4, "the plain calls have waited for {passed} records");
}

/// Queues `records`, and then a quarter as many plain calls. Returns how many are written when the last has its lock.
async fn count_records_before_grants(locks: &LockManager, records: u64) -> u64 {
    // The tag in braces keeps all keys on one connection of a cluster.
    let lock = |number| locks.lock(format!("{{behind}}:{number}")).ttl(DAY / 12);
    let guards = join_all((0..records).map(|n| lock(n).once(DAY).replay().into_future())).await;
    let (written, mut writes) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
    for guard in guards {
        let (guard, written) = (guard.unwrap(), Arc::clone(&written));
        guard.mark_done_with(&"x".repeat(4_000)); // takes the lane of large values
        writes.spawn(async move {
            guard.release().await.unwrap();
            written.fetch_add(1, Ordering::Relaxed);
        });
    }
    let plain: JoinSet<_> = (0..records / 4).map(|n| lock(records + n).into_future()).collect();
    let guards = plain.join_all().await;
    let passed = written.load(Ordering::Relaxed);
    writes.join_all().await;
    join_all(guards.into_iter().map(async |guard| guard.unwrap().release().await.unwrap())).await;
    passed
}

async fn flood_with_each(store: &dyn Store, tasks: impl Fn(Call) -> u64) {
    // With the default timeout, a busy machine could fail a call that no other has passed.
    let locks = unprefixed().timeout(SOON).connect(store.url()).await.unwrap();
    let kinds = Call::offered(store);
    for kind in &kinds {
        kind.prepare(&locks, BESIDE).await;
        // This opens the connections and sessions, during which any number of calls may pass.
        kind.make(&locks, BESIDE, 0).await.unwrap();
    }
    let floods = kinds.iter().map(|&kind| (kind, false)).chain([(Call::Free, true)]);
    for (number, (kind, drops_calls)) in (1..).zip(floods) {
        Flood { kind, tasks: tasks(kind), drops_calls }.check(&locks, &kinds, number).await;
    }
}

/// Tasks that each make one call after another.
#[derive(Debug, Clone, Copy)]
struct Flood {
    kind: Call,
    tasks: u64,
    /// Whether each call is dropped when it has to wait for the second time.
    drops_calls: bool,
}

/// What the tasks of a flood share.
#[derive(Default)]
struct Progress {
    begun: AtomicU64,
    finished: watch::Sender<u64>,
    is_over: AtomicBool,
}

impl Flood {
    /// Makes one call of each of the `kinds` during the flood. Each flood has a `number` of its own.
    async fn check(self, locks: &LockManager, kinds: &[Call], number: u64) {
        let prefix = &format!("flood:{number}");
        self.kind.prepare(locks, prefix).await;
        let (progress, mut tasks) = (Arc::new(Progress::default()), JoinSet::new());
        for _ in 0..self.tasks {
            tasks.spawn(self.run(locks.clone(), prefix.to_owned(), Arc::clone(&progress)));
        }
        let mut finished = progress.finished.subscribe();
        let beside = async {
            let before = *finished.wait_for(|&count| count >= self.tasks).await.unwrap();
            let limit = before + self.tasks * MAX_ROUNDS + MARGIN;
            let call = async |kind: &Call| {
                let mut finished = finished.clone();
                tokio::select! {
                    made = kind.make(locks, BESIDE, number) => made.err().map(|error| format!("{kind:?}: {error}")),
                    _ = finished.wait_for(|&count| count > limit) => Some(format!("{kind:?} is passed for ever")),
                }
            };
            join_all(kinds.iter().map(call)).await.into_iter().flatten().collect::<Vec<_>>()
        };
        tokio::select! {
            failures = beside => assert!(failures.is_empty(), "in {self:?}: {failures:#?}"),
            Some(ended) = tasks.join_next() => panic!("{self:?} has failed: {ended:?}"),
        }
        progress.is_over.store(true, Ordering::Relaxed);
        let error = tasks.join_all().await.into_iter().find_map(Result::err);
        assert!(error.is_none(), "{self:?} has failed: {error:?}");
    }

    async fn run(
        self,
        locks: LockManager,
        prefix: String,
        progress: Arc<Progress>,
    ) -> Result<(), LockError> {
        while !progress.is_over.load(Ordering::Relaxed) {
            let number = progress.begun.fetch_add(1, Ordering::Relaxed);
            let call = Box::pin(self.kind.make(&locks, &prefix, number));
            match park_after(call, if self.drops_calls { 2 } else { usize::MAX }).await {
                Polled::Ended(made) => made?,
                Polled::Parked(call) => drop(call),
            }
            progress.finished.send_modify(|count| *count += 1);
            yield_now().await;
        }
        Ok(())
    }
}
