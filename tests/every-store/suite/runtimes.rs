//! Several runtimes share a manager, as the workers of actix-web do, and one of them ends at each point of a call.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::{panic, thread};

use harness::{Mode, Proxy};
use lock_runtime::LockManager;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::calls::Call;
use crate::{Relay, SOON, Store, ms, unprefixed};

const PREFIX: &str = "runtime-ends";

/// How often a thread of the manager has panicked.
static PANICS: AtomicUsize = AtomicUsize::new(0);

/// No task of the manager panics, the other runtimes keep their locks and are served, and the call's keys become free.
pub async fn outlasts_a_runtime_that_ends_at_each_point(store: &dyn Store) {
    count_panics();
    let relay = Arc::new(store.relay().await);
    let locks = unprefixed().timeout(SOON).connect(&relay.url).await.unwrap();
    // With the ttl of the calls, so that it shares their session.
    let held = Call::Free.request(&locks, PREFIX, 0).await.unwrap();
    let connected = Call::offered(store).into_iter().map(|kind| (kind, true));
    let mut number = 0;
    for (kind, is_connected) in connected.chain([(Call::Free, false)]) {
        kind.prepare(&locks, PREFIX).await;
        for polls in 1.. {
            assert!(polls < 100, "{kind:?} never ends");
            number += 1;
            let case = Case { kind, is_connected, polls, number };
            if !case.check(&relay, &locks).await {
                break;
            }
        }
    }
    held.release().await.unwrap();
}

/// Tokio catches the panic of a task, and the manager would replace the connection, so only the hook sees it.
fn count_panics() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if thread::current().name().is_some_and(|name| name.starts_with("lock-")) {
            PANICS.fetch_add(1, Ordering::Relaxed);
        }
        report(panic);
    }));
}

/// One call, and the point at which its runtime ends.
#[derive(Debug, Clone, Copy)]
struct Case {
    kind: Call,
    /// Whether the runtime has made a call before.
    is_connected: bool,
    /// How often the call is polled.
    polls: usize,
    number: u64,
}

impl Case {
    /// Returns whether the call was still under way when its runtime ended.
    async fn check(self, relay: &Arc<Relay>, locks: &LockManager) -> bool {
        let lock = || locks.lock_all(self.kind.keys(PREFIX, self.number)).wait(SOON * 2);
        if matches!(self.kind, Call::Contended | Call::Hot) {
            let rival = lock().await.unwrap();
            tokio::spawn(async move {
                sleep(ms(50)).await; // the call usually waits by then
                drop(rival);
            });
        }
        let run = || self.run_and_end_runtime(relay, locks.clone());
        let was_under_way = thread::scope(|scope| scope.spawn(run).join()).unwrap();
        sleep(ms(5)).await; // the manager usually takes the request over before its reply arrives
        relay.proxies().for_each(|proxy| proxy.to_client(Mode::Pass));

        let served = async {
            lock().await?.release().await?;
            Call::Free.make(locks, &format!("{PREFIX}:after"), self.number).await
        };
        served.await.unwrap_or_else(|error| panic!("{self:?}: {error}"));
        assert_eq!(PANICS.load(Ordering::Relaxed), 0, "{self:?}");
        was_under_way
    }

    /// Makes the call as a task of a new runtime, and ends that. The reply to the last request is held back.
    fn run_and_end_runtime(self, relay: &Arc<Relay>, locks: LockManager) -> bool {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        if self.is_connected {
            let prefix = format!("{PREFIX}:before");
            runtime.block_on(Call::Free.make(&locks, &prefix, self.number)).unwrap();
        }
        let (report, was_under_way) = oneshot::channel();
        let held = Arc::clone(relay);
        runtime.spawn(async move {
            let mut call = pin!(self.kind.make(&locks, PREFIX, self.number));
            let mut polls = 0;
            let poll = poll_fn(|cx| {
                polls += 1;
                if polls < self.polls {
                    return call.as_mut().poll(cx).map(Some);
                }
                held.proxies().for_each(|proxy| proxy.to_client(Mode::Hold));
                match call.as_mut().poll(cx) {
                    Poll::Ready(made) => Poll::Ready(Some(made)),
                    Poll::Pending => Poll::Ready(None),
                }
            });
            report.send(poll.await.transpose().unwrap().is_none()).unwrap();
            pending::<()>().await;
        });
        let was_under_way = runtime.block_on(was_under_way).unwrap();
        // An acquire that stayed in a proxy until both releases of its clean-up have passed would keep its lock for a
        // ttl. That is a known limit of Redis (see `release_after`), and no effect of the runtime's end.
        relay.proxies().for_each(Proxy::flush);
        was_under_way
    }
}
