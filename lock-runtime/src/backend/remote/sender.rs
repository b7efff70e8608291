//! [`Sender`]: the way of all requests onto one connection.
//!
//! - A request on an idle connection goes out directly, from the caller's task. So does a hand-over while nothing
//!   is queued.
//! - Any other request joins a queue. The sender's task yields once, so that more can arrive, and sends what it
//!   finds in batches, of which a bounded number are in flight.
//! - Releases go before acquires, so that a burst does not keep finished locks. A release never passes its own
//!   acquire, which was either sent or withdrawn. Renewals have places in flight of their own.
//! - A request that is dropped in the queue is never sent, except a release, whose acquire may be on its way.
//!   A request that was sent runs to its end.
//! - A request fails when the connection has had no reply at all for one timeout. While replies arrive, it may
//!   take [`MAX_TIMEOUTS`](progress::MAX_TIMEOUTS) times as long, among at most [`MAX_QUEUED`] others.

mod error;
mod progress;
mod queue;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use std::{fmt, mem};

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::runtime::{self, Handle};
use tokio::sync::{Notify, oneshot};
use tokio::task::{AbortHandle, unconstrained, yield_now};

pub(crate) use self::error::SendError;
use self::progress::{Counted, Progress};
pub(crate) use self::queue::Lane;
use self::queue::{Place, Queue, Track};
use crate::clock::now;
use crate::store::BoxFuture;
use crate::sync::lock;

/// How many requests may wait for one connection. Renewals and releases are accepted beyond that, because the
/// held locks bound their number, and [`MAX_TIMEOUTS`](progress::MAX_TIMEOUTS) their age.
const MAX_QUEUED: usize = 100_000;

/// Carries batches of requests to a server.
pub(crate) trait Transport: Send + Sync + 'static {
    type Request: Send + 'static;
    type Reply: Send + 'static;

    /// The most requests in one batch.
    const BATCH: usize;
    /// The most batches in flight, apart from one direct request. Renewals have as many again.
    const IN_FLIGHT: usize;

    /// Whether `next` may travel with a batch. Otherwise, it begins the next one.
    fn joins(&self, _batch: &[Self::Request], _next: &Self::Request) -> bool {
        true
    }

    /// Sends a batch, and returns one reply for each request. The futures are first polled in the order of the
    /// batches, and need no timeout.
    fn send(&self, batch: Vec<Self::Request>) -> impl Future<Output = Vec<Self::Reply>> + Send;

    /// Called when the connection has become [stalled](Sender::is_stalled).
    fn stalled(&self) {}
}

/// The reply to a request.
#[derive(Debug)]
pub(crate) struct Sent<R> {
    /// An instant after the request's time in the queue, and before it was sent.
    pub(crate) at: Instant,
    pub(crate) reply: R,
}

type Outcome<T> = Result<Sent<<T as Transport>::Reply>, SendError>;

/// Sends the requests of one connection. Dropping it drops those in flight.
pub(crate) struct Sender<T: Transport> {
    shared: Arc<Shared<T>>,
    task: AbortHandle,
    runtime: runtime::Id,
}

struct Shared<T: Transport> {
    transport: T,
    progress: Progress,
    state: Mutex<State<T>>,
    /// Notified when the task has work.
    wake: Notify,
}

struct State<T: Transport> {
    queue: Queue<T::Request, oneshot::Sender<Outcome<T>>>,
    /// The batches in flight, by [`Track`].
    in_flight: [usize; 2],
    /// Whether a caller awaits a direct request. It takes no place in flight, because it may not be polled.
    has_direct: bool,
    /// Direct requests whose callers have gone.
    orphans: Vec<Flight<T>>,
    /// Whether the task has ended with its runtime.
    is_closed: bool,
}

type Flight<T> = BoxFuture<'static, Result<Vec<<T as Transport>::Reply>, SendError>>;

impl<T: Transport> Sender<T> {
    /// Starts the sender's task on the current runtime.
    pub(crate) fn new(transport: T, timeout: Duration) -> Self {
        let (queue, in_flight, has_direct, orphans, is_closed) = Default::default();
        let state = Mutex::new(State { queue, in_flight, has_direct, orphans, is_closed });
        let progress = Progress::new(timeout);
        let shared = Arc::new(Shared { transport, progress, state, wake: Notify::new() });
        let task = tokio::spawn(Task(Arc::clone(&shared)).run()).abort_handle();
        Self { shared, task, runtime: Handle::current().id() }
    }

    /// Whether a request has waited for a timeout without any reply on the connection, and none has come since.
    pub(crate) fn is_stalled(&self) -> bool {
        self.shared.progress.is_stalled()
    }

    /// Sends a request in its turn, and returns its reply.
    ///
    /// # Cancel safety
    ///
    /// A request that is still in the queue is withdrawn, unless it is a release; any other runs to its end.
    pub(crate) async fn send(&self, lane: Lane<'_>, request: T::Request) -> Outcome<T> {
        match &mut self.shared.admit(lane, request)? {
            Admitted::Direct(direct) => {
                let reply = poll_fn(|cx| direct.poll(cx)).await?.pop();
                Ok(Sent { at: direct.at, reply: reply.ok_or(SendError::NoReply)? })
            }
            Admitted::Queued(ticket, reply) => {
                let reply = match self.counted() {
                    // The timer of its batch suffices.
                    Counted::FromSend if ticket.leaves_next => reply.await,
                    counted => {
                        let at = now();
                        self.shared.progress.note_queued(at);
                        let reply = Box::pin(self.shared.in_time(at, counted, reply)).await;
                        reply.map_err(|error| ticket.fail(error))?
                    }
                };
                ticket.place = None;
                reply.unwrap_or(Err(SendError::Closed))
            }
        }
    }

    /// A caller on another runtime cannot rely on the next batch to be sent: the sender's may be blocked.
    fn counted(&self) -> Counted {
        let is_local = Handle::try_current().is_ok_and(|current| current.id() == self.runtime);
        if is_local { Counted::FromSend } else { Counted::FromReply }
    }
}

impl<T: Transport> Drop for Sender<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<T: Transport> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender").field("progress", &self.shared.progress).finish_non_exhaustive()
    }
}

enum Admitted<'a, T: Transport> {
    Direct(Direct<'a, T>),
    Queued(Ticket<'a, T>, oneshot::Receiver<Outcome<T>>),
}

impl<T: Transport> Shared<T> {
    fn admit<'a>(
        self: &'a Arc<Self>,
        lane: Lane<'a>,
        request: T::Request,
    ) -> Result<Admitted<'a, T>, SendError> {
        let mut state = lock(&self.state);
        if state.is_closed {
            return Err(SendError::Closed);
        }
        if lane.may_be_refused() && state.queue.len() >= MAX_QUEUED {
            return Err(SendError::QueueFull(MAX_QUEUED));
        }
        lane.note_submitted();
        let is_idle = state.in_flight == [0, 0];
        if !state.has_direct
            && (is_idle || matches!(lane, Lane::HandOver))
            && state.queue.len() == 0
        {
            state.has_direct = true;
            drop(state);
            let at = now();
            if is_idle {
                self.progress.resume(at);
            }
            let flight = Some(self.fly(vec![request], at));
            return Ok(Admitted::Direct(Direct { shared: self, at, flight }));
        }
        let (caller, reply) = oneshot::channel();
        let is_first = !state.queue.has(lane.track());
        let place = Some(state.queue.push(lane, request, caller));
        // With a wide margin, because releases may still pass the request.
        let batches_ahead = state.in_flight[lane.track() as usize] + state.queue.len() / T::BATCH;
        let leaves_next = batches_ahead < T::IN_FLIGHT / 10;
        drop(state);
        if is_first {
            self.wake.notify_one();
        }
        Ok(Admitted::Queued(Ticket { shared: self, lane, place, leaves_next }, reply))
    }

    fn fly(self: &Arc<Self>, batch: Vec<T::Request>, at: Instant) -> Flight<T> {
        let shared = Arc::clone(self);
        Box::pin(async move {
            // Tokio's budget could otherwise hold a batch back at its first poll, and let the next one pass.
            let replies = std::pin::pin!(unconstrained(shared.transport.send(batch)));
            shared.progress.note_send(at);
            let replies = shared.in_time(at, Counted::FromReply, replies).await?;
            shared.progress.note_reply();
            Ok(replies)
        })
    }

    fn in_time<F: Future + Unpin>(
        &self,
        since: Instant,
        counted: Counted,
        reply: F,
    ) -> impl Future<Output = Result<F::Output, SendError>> {
        self.progress.in_time(since, counted, reply, || self.transport.stalled())
    }
}

/// A request that its caller sends. If the caller goes, the sender's task takes it over.
struct Direct<'a, T: Transport> {
    shared: &'a Shared<T>,
    at: Instant,
    flight: Option<Flight<T>>,
}

impl<T: Transport> Direct<'_, T> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<T::Reply>, SendError>> {
        let Some(mut flight) = self.flight.take() else { return Poll::Pending };
        let replies = flight.as_mut().poll(cx);
        self.flight = replies.is_pending().then_some(flight);
        replies
    }
}

impl<T: Transport> Drop for Direct<'_, T> {
    fn drop(&mut self) {
        let mut state = lock(&self.shared.state);
        state.has_direct = false;
        if let Some(flight) = self.flight.take_if(|_| !state.is_closed) {
            state.in_flight[Track::Common as usize] += 1;
            state.orphans.push(flight);
            self.shared.wake.notify_one();
        }
    }
}

/// A request that may still be in the queue.
struct Ticket<'a, T: Transport> {
    shared: &'a Shared<T>,
    lane: Lane<'a>,
    place: Option<Place>,
    /// Whether there is room in flight for the request when the task runs next.
    leaves_next: bool,
}

impl<T: Transport> Ticket<'_, T> {
    /// Ends the wait for a reply, and returns what is known about the request.
    fn fail(&mut self, error: SendError) -> SendError {
        if !self.lane.is_release() {
            return if self.withdraw() { error.unsent() } else { error };
        }
        // Callers do not slow down for a minority of Redlock, whose queue would grow without a limit.
        if matches!(error, SendError::Overdue(_)) {
            self.withdraw();
        }
        error
    }

    /// Takes the request out of the queue, and returns whether it was still there.
    fn withdraw(&mut self) -> bool {
        let entry = self.place.take().and_then(|at| lock(&self.shared.state).queue.remove(at));
        entry.inspect(|_| self.lane.note_withdrawn()).is_some()
    }
}

impl<T: Transport> Drop for Ticket<'_, T> {
    fn drop(&mut self) {
        if !self.lane.is_release() {
            self.withdraw();
        }
    }
}

/// The task that sends what is in the queue.
struct Task<T: Transport>(Arc<Shared<T>>);

impl<T: Transport> Task<T> {
    async fn run(self) {
        let Shared { transport, state, wake, .. } = &*self.0;
        let mut flights = FuturesUnordered::new();
        loop {
            let landed = poll_fn(|cx| {
                let mut landed = Poll::Pending;
                while flights.poll_next_unpin(cx) == Poll::Ready(Some(())) {
                    landed = Poll::Ready(());
                }
                landed
            });
            tokio::select! {
                biased;
                () = landed => {}
                () = wake.notified() => {}
            }
            // Tokio runs a woken task next, before the other callers that are about to send.
            yield_now().await;
            let (mut state, at) = (lock(state), now());
            for flight in state.orphans.drain(..) {
                flights.push(self.land(flight, Track::Common, at, Vec::new()));
            }
            for track in [Track::Renewals, Track::Common] {
                while state.in_flight[track as usize] < T::IN_FLIGHT && state.queue.has(track) {
                    let joins = |batch: &[_], next: &_| transport.joins(batch, next);
                    let (batch, callers) = state.queue.take(track, T::BATCH, joins);
                    state.in_flight[track as usize] += 1;
                    flights.push(self.land(self.0.fly(batch, at), track, at, callers));
                }
            }
        }
    }

    /// Awaits the replies to a batch, and passes them to the callers that are still there.
    async fn land(
        &self,
        flight: Flight<T>,
        track: Track,
        at: Instant,
        callers: Vec<oneshot::Sender<Outcome<T>>>,
    ) {
        let (mut replies, error) = match flight.await {
            Ok(replies) => (replies.into_iter(), SendError::NoReply),
            Err(error) => (Vec::new().into_iter(), error),
        };
        lock(&self.0.state).in_flight[track as usize] -= 1;
        for caller in callers {
            let _ = caller.send(replies.next().map(|reply| Sent { at, reply }).ok_or(error));
        }
    }
}

impl<T: Transport> Drop for Task<T> {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.is_closed = true;
        let _dropped_unlocked = (mem::take(&mut state.queue), mem::take(&mut state.orphans));
        drop(state);
    }
}
