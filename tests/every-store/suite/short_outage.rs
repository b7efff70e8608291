//! A short outage, as in a restart of the store, begins at each request of each kind of call.
//!
//! A call is polled once for each of its steps. So the sweep lets the outage begin at the first poll of one call, at
//! the second poll of the next, and so on, until a call ends before its outage.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use harness::{Mode, Proxy};
use lock_runtime::{LockError, LockManager};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::calls::Call;
use crate::{DAY, Relay, SOON, Store, ms};

/// What becomes of the request at which the outage begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    /// The server does not get it.
    Request,
    /// The server executes it, and the client does not learn that.
    Reply,
}

/// The holder that a call has to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rival {
    None,
    Leaves,
    /// It records the work, so the call turns out to be a duplicate.
    DoesTheWork,
}

/// Each call with a `wait` succeeds, its work is recorded, and its keys become free long before their ttl.
pub async fn outlasts_an_outage_at_each_request(store: &dyn Store) {
    // The sweeps mostly wait for their outages to end, so they run side by side.
    let kinds = Call::offered(store);
    tokio::join!(
        sweep(store, &kinds, Loss::Request),
        sweep(store, &kinds, Loss::Reply),
        Box::pin(sweep_a_job(store, Loss::Request)),
        Box::pin(sweep_a_job(store, Loss::Reply))
    );
}

async fn sweep(store: &dyn Store, kinds: &[Call], loss: Loss) {
    let relay = store.relay().await;
    let (locks, others) = (relay.connect().await, relay.connect().await);
    let (prefix, mut number) = (&format!("short-outage:{loss:?}"), 0);
    for &kind in kinds.iter().filter(|kind| kind.can_wait()) {
        kind.prepare(&locks, prefix).await;
        // A waiter gets its lock in another way, and may have to read the record of `once` in a request of its own.
        let rivals: &[Rival] = match kind {
            Call::Contended | Call::Hot => &[Rival::Leaves],
            Call::SeveralKeys => &[Rival::None, Rival::Leaves],
            Call::Payment => &[Rival::None, Rival::Leaves, Rival::DoesTheWork],
            _ => &[Rival::None],
        };
        for &rival in rivals {
            for polls in 0.. {
                assert!(polls < 100, "{kind:?} never ends");
                number += 1;
                let case = Case { kind, rival, loss, polls, prefix, number };
                if !case.check(&relay, &locks, &others).await {
                    break;
                }
            }
        }
    }
}

/// One call, and the outage that it meets.
#[derive(Debug, Clone, Copy)]
struct Case<'a> {
    kind: Call,
    rival: Rival,
    loss: Loss,
    /// How many polls of the call come before the outage.
    polls: usize,
    prefix: &'a str,
    number: u64,
}

impl Case<'_> {
    /// Returns whether the call was still under way when the outage began.
    async fn check(self, relay: &Relay, locks: &LockManager, others: &LockManager) -> bool {
        let Self { kind, prefix, number, .. } = self;
        let lock = || others.lock_all(kind.keys(prefix, number)).wait(SOON);
        // Connects again after the last outage, so that each poll of the call is about a request of its own.
        Call::Free.make(locks, &format!("{prefix}:reconnect"), number).await.unwrap();
        let rival = match self.rival {
            Rival::None => None,
            Rival::Leaves => Some(others.lock(kind.key(prefix, number)).wait(SOON).await),
            Rival::DoesTheWork => {
                let guard = kind.request(others, prefix, number).await;
                Some(guard.inspect(|guard| guard.mark_done_with(&number)))
            }
        };
        let leave = async {
            sleep(ms(20)).await; // the call usually waits by then
            drop(rival.transpose().unwrap());
        };
        let (begin, signal) = oneshot::channel();
        let call = disturb(kind.make(locks, prefix, number), self.polls, self.loss, relay, begin);
        let (made, has_met_outage, ()) = tokio::join!(call, outage(relay, signal), leave);

        match made {
            Ok(()) => assert_ne!(self.rival, Rival::DoesTheWork, "the work runs again: {self:?}"),
            Err(error) if self.rival == Rival::DoesTheWork && error.replayed() == Some(number) => {}
            Err(error) => panic!("{self:?}: {error}"),
        }
        if kind.is_recorded() {
            let again = kind.request(others, prefix, number).wait(SOON).await;
            let error = again.map(|_| self).expect_err("the work runs again");
            assert!(error.is_done(), "{self:?}: {error}");
            assert_eq!(error.replayed(), (kind == Call::Payment).then_some(number), "{self:?}");
        }
        drop(lock().await.unwrap_or_else(|error| panic!("{self:?}: {error}")));
        has_met_outage
    }
}

/// A job that queues for a run does it exactly once, and leaves its record. Unlike a call, it also reads and writes a note.
async fn sweep_a_job(store: &dyn Store, loss: Loss) {
    if !store.offers("once") {
        return;
    }
    let relay = store.relay().await;
    let (locks, others) = (relay.connect().await, relay.connect().await);
    let (prefix, due) = (format!("short-outage:{loss:?}:job"), SystemTime::now());
    for polls in 0.. {
        assert!(polls < 100, "the job never ends");
        Call::Free.make(&locks, &format!("{prefix}:reconnect"), polls as u64).await.unwrap();
        let (key, runs) = (format!("{prefix}:{polls}"), Cell::new(0));
        let rival = others.lock(&key).wait(SOON).await.unwrap();
        let leave = async {
            sleep(ms(150)).await; // the queued job has usually polled the note by then
            drop(rival);
        };
        let job = locks.job(&key).catch_up(DAY / 24).at([due], async |_| {
            runs.set(runs.get() + 1);
            Ok::<_, LockError>(())
        });
        let (begin, signal) = oneshot::channel();
        let (ended, has_met_outage, ()) =
            tokio::join!(disturb(job, polls, loss, &relay, begin), outage(&relay, signal), leave);

        ended.unwrap();
        assert_eq!(runs.get(), 1, "{key}");
        let run = format!("{key}:{}", due.duration_since(UNIX_EPOCH).unwrap().as_secs());
        let again = others.lock(run).once(DAY).wait(SOON).await;
        assert!(again.as_ref().is_err_and(LockError::is_done), "{key}: {again:?}");
        drop(others.lock(&key).wait(SOON).await.unwrap());
        if !has_met_outage {
            break;
        }
    }
}

/// Makes a call. After `undisturbed` polls, the proxies begin to hold back its requests or their replies.
async fn disturb<T>(
    call: impl Future<Output = T>,
    undisturbed: usize,
    loss: Loss,
    relay: &Relay,
    begin: oneshot::Sender<()>,
) -> T {
    let (mut polls, mut begin, mut call) = (0, Some(begin), pin!(call));
    let counted = poll_fn(|cx| {
        if let Some(begin) = begin.take_if(|_| polls == undisturbed) {
            relay.proxies().for_each(|proxy| match loss {
                Loss::Request => proxy.to_server(Mode::Hold),
                Loss::Reply => proxy.to_client(Mode::Hold),
            });
            begin.send(()).unwrap();
        }
        polls += 1;
        call.as_mut().poll(cx)
    });
    // The set polls the call only when that was woken, and not when another future of the test was.
    FuturesUnordered::from_iter([counted]).next().await.expect("the set has one future")
}

/// Closes all connections, and refuses new ones for longer than a single retry takes. Returns whether the call has
/// let the outage begin.
async fn outage(relay: &Relay, signal: oneshot::Receiver<()>) -> bool {
    if signal.await.is_err() {
        return false;
    }
    sleep(ms(10)).await; // the request has usually arrived by then
    relay.proxies().for_each(Proxy::refuse);
    relay.proxies().for_each(Proxy::cut);
    relay.proxies().for_each(|proxy| proxy.both_ways(Mode::Pass));
    sleep(ms(150)).await;
    relay.proxies().for_each(Proxy::accept);
    true
}
