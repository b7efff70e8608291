//! When each kind of caller gives up in each situation, and how many connections are tried meanwhile.
//!
//! The clock is paused, so the watchdog shares the callers' runtime and connection.

mod script;

use std::cell::Cell;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use contract::BoxFuture;
use contract::internal::{lock, now, seed_random_bits};
use lock_runtime::internals::set_wall_clock;
use lock_runtime::{LockManager, LockRequest};
use tokio::runtime;
use tokio::sync::Notify;
use tokio::time::{advance, sleep};

use self::script::{BUSY, QUICK, ScriptedStore, Server, State};

/// Each cell has the caller's outcome, the seconds until then, and the number of attempts to connect.
const EXPECTED: &str = "
caller  Dead         Silent       IdleSilent   IdleDropped  Pause        Slow         SlowSilent   Stalled      Burst
NoWait  fail 0.2 2   fail 1.0 0   fail 2.0 1   ok 1.0 1     fail 1.0 0   fail 1.0 0   fail 4.0 0   ok 3.0 0     ok 3.0 0
Wait3s  fail 2.9 23  fail 3.0 2   fail 3.0 2   ok 1.0 1     fail 3.0 2   ok 2.0 1     fail 4.0 0   ok 3.0 0     ok 3.0 0
Forever fail 5.1 39  fail 5.0 4   fail 5.0 4   ok 1.0 1     ok 3.0 2     ok 2.0 1     fail 9.0 2   ok 3.0 0     ok 3.0 0
Ttl1s   fail 5.1 38  fail 5.0 4   fail 5.0 4   ok 1.0 1     ok 3.2 2     fail 12.2 1  fail 9.0 2   ok 3.1 0     ok 3.0 0
Queued  fail 5.1 38  fail 7.0 6   fail 7.1 6   ok 20.1 1    ok 20.4 2    ok 22.0 1    fail 11.5 2  ok 20.4 0    ok 20.3 0
Once    fail 5.1 38  fail 5.0 4   fail 5.0 4   ok 1.0 1     ok 3.0 2     ok 6.0 1     fail 9.0 2   ok 3.0 0     ok 3.0 0
TwoKeys fail 5.0 38  fail 5.0 4   fail 5.0 4   ok 1.0 1     ok 3.0 2     ok 2.0 1     fail 9.0 2   ok 3.0 0     ok 3.0 0
Hot     fail 5 40    fail 5 4     fail 5 4     ok 1 1       ok 3 2       ok 6 1       fail 16 3    ok 3 0       ok 3 0
InTurn  fail 5 39    fail 5 4     fail 5 4     ok 1 1       ok 3 2       ok 6 1       fail 9 2     ok 3 0       ok 3 0
Job     fail 5 39    fail 8 6     fail 8 6     ok 2 1       ok 3 2       ok 7 1       fail 17 3    ok 3 0       ok 0 0
Holder  fail 28.2 45 fail 28.2 17 fail 28.1 17 ok 40.0 1    ok 40.0 1    ok 40.0 1    fail 26.2 6  ok 40.0 0    ok 40.0 0
Release fail 0.1 1   fail 1.0 0   fail 2.0 1   ok 1.0 1     fail 1.0 0   fail 1.0 0   fail 4.0 0   ok 3.0 0     ok 0.0 0
Lookup  fail 0.1 1   fail 1.0 0   fail 2.0 1   ok 1.0 1     fail 1.0 0   fail 1.0 0   fail 4.0 0   ok 3.0 0     ok 0.0 0
Check   fail 0.2 2   fail 3.0 2   fail 3.0 2   ok 1.0 1     fail 3.0 2   ok 4.0 1     fail 7.0 1   fail 3.0 0   fail 3.0 0
Connect fail 0.0 1   fail 11.1 10 fail 11.1 10 ok 0.0 1     ok 3.0 3     ok 4.0 2     fail 10.0 11 ok 3.0 1     ok 0.0 1
";

const SECOND: Duration = Duration::from_secs(1);
const LATE: State = State::Replies(Duration::from_secs(2));

#[derive(Debug, Clone, Copy)]
enum Situation {
    /// The server refuses connections.
    Dead,
    Silent,
    /// The server is silent after five seconds without a request.
    IdleSilent,
    /// The connection was dropped without notice after such an idle time, but a new one works.
    IdleDropped,
    /// The server is silent for three seconds.
    Pause,
    /// Each reply is two seconds late.
    Slow,
    /// The server is silent after a reply that was two seconds late.
    SlowSilent,
    /// Our own runtime is blocked for three seconds.
    Stalled,
    /// The send queue holds 1,500 other calls, which take three seconds.
    Burst,
}

#[derive(Debug, Clone, Copy)]
enum Caller {
    NoWait,
    Wait3s,
    Forever,
    /// Waits forever, with a ttl of one second.
    Ttl1s,
    /// Is queued already, for a lock that becomes free after 20 seconds.
    Queued,
    /// Has `once`, and waits forever.
    Once,
    /// Has two keys, and waits forever.
    TwoKeys,
    /// The last of three `hot` calls for one key, which wait forever in their line.
    Hot,
    /// The last of three calls for one key, which wait forever, and ask the store one at a time.
    InTurn,
    /// Has done its work, and writes the record and the note. It succeeds if the note has its outcome.
    Job,
    /// Works for 40 seconds, with a ttl of 30.
    Holder,
    Release,
    Lookup,
    Check,
    Connect,
}

impl Situation {
    async fn begin(self, server: &Arc<Server>, locks: &LockManager) {
        match self {
            Self::Dead => server.set(State::Dead),
            Self::Silent => server.set(State::Silent),
            Self::IdleSilent => {
                sleep(SECOND * 5).await;
                server.set(State::Silent);
            }
            Self::IdleDropped => {
                sleep(SECOND * 5).await;
                server.forget_connections();
            }
            Self::Pause => {
                server.set(State::Silent);
                let server = server.clone();
                tokio::spawn(async move {
                    sleep(SECOND * 3).await;
                    server.set(QUICK);
                });
            }
            Self::Slow => server.set(LATE),
            Self::SlowSilent => {
                server.set(LATE);
                drop(locks.lock("late").wait_forever().await.map(std::mem::forget));
                server.set(State::Silent);
            }
            Self::Stalled => drop(tokio::spawn(advance(SECOND * 3))),
            Self::Burst => {
                for number in 0..1_500 {
                    tokio::spawn(locks.lock(format!("k:{number}")).into_future());
                }
                sleep(Duration::from_millis(1)).await;
            }
        }
    }
}

impl Caller {
    /// Does what comes before the situation. Returns the rest, which yields whether it has succeeded.
    async fn prepare<'a>(
        self,
        server: &'a Arc<Server>,
        locks: &'a LockManager,
    ) -> BoxFuture<'a, bool> {
        let request = match self {
            Self::NoWait => locks.lock("k"),
            Self::Wait3s => locks.lock("k").wait(SECOND * 3),
            Self::Forever => locks.lock("k").wait_forever(),
            Self::Ttl1s => locks.lock("k").ttl(SECOND).wait_forever(),
            Self::Once => locks.lock("k").once(SECOND * 60).wait_forever(),
            Self::TwoKeys => locks.lock_all(["a", "b"]).wait_forever(),
            Self::Queued => {
                *lock(&server.busy_until) = now() + SECOND * 3_600;
                let call = tokio::spawn(locks.lock(BUSY).wait_forever().into_future());
                sleep(SECOND / 2).await;
                return Box::pin(async {
                    *lock(&server.busy_until) = now() + SECOND * 20;
                    call.await.unwrap().is_ok()
                });
            }
            Self::Hot => return last_of_three(|| locks.lock("k").wait_forever().hot()),
            Self::InTurn => return last_of_three(|| locks.lock("k").wait_forever()),
            Self::Job => {
                let work_ends = Arc::new(Notify::new());
                let ended = Arc::clone(&work_ends);
                let job = locks.job("job").catch_up(SECOND * 60);
                let job = tokio::spawn(job.at([wall_clock()], async move |_| {
                    ended.notified().await;
                    Ok::<_, &str>(())
                }));
                sleep(SECOND / 2).await;
                assert_eq!(server.notes(), 1, "the run has begun");
                return Box::pin(async move {
                    work_ends.notify_one();
                    job.await.unwrap().is_ok() && server.notes() == 2
                });
            }
            Self::Holder => {
                let guard = locks.lock("k").ttl(SECOND * 30).await.unwrap();
                return Box::pin(async move { guard.run(sleep(SECOND * 40)).await.is_ok() });
            }
            Self::Release => {
                // In production, renewals have a connection of their own, and leave that of the release idle.
                let guard = locks.lock("k").renew(false).await.unwrap();
                return Box::pin(async { guard.release().await.is_ok() });
            }
            Self::Lookup => return Box::pin(async { locks.holder("k").await.is_ok() }),
            Self::Check => return Box::pin(async { locks.check().await.is_ok() }),
            Self::Connect => {
                let connect = LockManager::builder().connect_store(ScriptedStore::new(server));
                return Box::pin(async { connect.await.is_ok() });
            }
        };
        Box::pin(async { request.await.is_ok() })
    }
}

fn last_of_three<'a>(request: impl Fn() -> LockRequest + Send + 'a) -> BoxFuture<'a, bool> {
    Box::pin(async move {
        let call = |request: LockRequest| async { request.await.is_ok() };
        let [.., last] = [request(), request(), request()].map(call).map(tokio::spawn);
        last.await.unwrap()
    })
}

thread_local! {
    /// When the current cell has begun, on the paused clock.
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

fn wall_clock() -> SystemTime {
    UNIX_EPOCH + SECOND * 1_900_000_000 + (now() - BEGAN.get().unwrap())
}

async fn cell(situation: Situation, caller: Caller) -> String {
    seed_random_bits(1);
    BEGAN.set(Some(now()));
    set_wall_clock(wall_clock);
    let server = Server::start();
    let mut store = ScriptedStore::new(&server);
    if let Caller::InTurn = caller {
        store.max_waiters = 1;
    }
    let locks = LockManager::builder().connect_store(store).await.unwrap();
    let call = caller.prepare(&server, &locks).await;
    situation.begin(&server, &locks).await;
    let (began, dialed) = (now(), server.dialed());
    let outcome = if call.await { "ok" } else { "fail" };
    // Tokio wakes the tasks that wait for one connection in a random order, which decides the jitter that each draws.
    // So where several tasks ask the store, the tenths of a second vary.
    let digits = usize::from(!matches!(caller, Caller::Hot | Caller::InTurn | Caller::Job));
    format!("{outcome} {:.digits$} {}", (now() - began).as_secs_f64(), server.dialed() - dialed)
}

#[test]
fn ends_each_call_at_its_time() {
    use Caller::*;
    use Situation::*;

    let situations =
        [Dead, Silent, IdleSilent, IdleDropped, Pause, Slow, SlowSilent, Stalled, Burst];
    let callers = [
        NoWait, Wait3s, Forever, Ttl1s, Queued, Once, TwoKeys, Hot, InTurn, Job, Holder, Release,
        Lookup, Check, Connect,
    ];
    let mut table = String::from("\n");
    let mut add_row = |name: &str, cells: [String; 9]| {
        let cells = cells.map(|cell| format!("{cell:12}")).join(" ");
        writeln!(table, "{name:7} {}", cells.trim_end()).unwrap();
    };
    add_row("caller", situations.map(|situation| format!("{situation:?}")));
    for caller in callers {
        let cells = situations.map(|situation| {
            let mut builder = runtime::Builder::new_current_thread();
            builder
                .enable_time()
                .start_paused(true)
                .build()
                .unwrap()
                .block_on(cell(situation, caller))
        });
        add_row(&format!("{caller:?}"), cells);
    }
    assert!(table == EXPECTED, "expected:{EXPECTED}found:{table}");
}
