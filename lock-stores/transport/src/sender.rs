//! [`Sender`]: queues the requests of one connection, sends them in batches, and limits how long they wait.
//!
//! Batching saves system calls and work on the server. The queue is ours, and not the socket's buffer, so that a
//! request can still be passed or withdrawn while it waits.
//!
//! - **A lone request goes out directly**, from the caller's task, if that runs on the sender's own runtime.
//! - **Any other request joins the [`queue`].** The sender's [`task`] sends what it finds there in batches. Only a
//!   bounded number of them is in flight, or a renewal would wait behind a whole burst on the wire.
//! - **Renewals go first, and the other kinds of request take turns** (see [`Lane`]), so that a flood of one kind holds
//!   up no other. A release never passes its own acquire, which was either sent or withdrawn by then.
//! - **Records go before new calls with `once`** when they fall behind, because a crash repeats each body that has no
//!   record yet.
//! - **A request that is dropped in the queue is never sent.** The exceptions are a release, without which the lock
//!   would stay held until its ttl is over, and a small record. A request that was sent runs to its end, even if its
//!   caller has gone. Once the connection [is closed](Transport::is_closed), all queued requests fail unsent.
//! - **A request times out only when the whole connection is silent**; see [`health`](super::health). While other replies
//!   arrive, the server is only busy, and the request may wait for
//!   [`OVERLOAD_TIMEOUTS`](contract::internal::patience::OVERLOAD_TIMEOUTS) timeouts. Where replies come in any order, that
//!   holds only until the request is sent; see [`Transport::REPLIES_IN_ORDER`].

mod error;
mod lane;
mod progress;
mod queue;
mod task;
#[cfg(test)]
mod tests;

use std::fmt;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Instant;

use contract::BoxFuture;
use contract::internal::{Backpressure, lock, now};
use tokio::runtime::{self, Handle};
use tokio::sync::{Notify, oneshot};
use tokio::task::{AbortHandle, unconstrained};

pub(crate) use self::error::SendError;
pub use self::lane::Lane;
pub use self::lane::MAX_SMALL;
use self::lane::{RecordAccess, Track};
pub use self::progress::Progress;
use self::queue::{EntryId, Queue};
use self::task::SenderTask;
use super::health::{Event, Health, Waiting};
use super::latency::Latency;

/// How many requests may wait in one lane; this bounds the memory under overload. Each lane counts for itself, so that
/// a flood of one kind of request does not get the others refused. Renewals, releases and small records are accepted
/// beyond that, because refusing them would lose locks or leave them held. The held locks bound their number, and
/// [`OVERLOAD_TIMEOUTS`](contract::internal::patience::OVERLOAD_TIMEOUTS) their age.
const MAX_QUEUED: usize = 100_000;

/// Carries batches of requests to a server.
pub trait Transport: Send + Sync + 'static {
    type Request: Send + 'static;
    type Reply: Send + 'static;

    /// The most requests in one batch.
    const BATCH: usize;
    /// The size of the window: how many batches may be in flight. The limit applies separately to renewals and to other
    /// requests. A direct request does not count while its caller awaits it.
    const IN_FLIGHT: usize;
    /// Whether the server replies in the order of the requests. Any reply then brings a waiting request closer to its
    /// own. Otherwise, the server may have dropped one request while it serves the others, so the replies to later
    /// batches do not extend the timeout of one that was sent.
    const REPLIES_IN_ORDER: bool = true;

    /// Whether `next` may be added to `batch`. Otherwise, it begins the next batch.
    fn joins(&self, _batch: &[Self::Request], _next: &Self::Request) -> bool {
        true
    }

    /// Whether a request may be sent from its caller's task. That caller may stop polling it at any time.
    fn may_go_directly(&self, _lane: Lane<'_>, _request: &Self::Request) -> bool {
        true
    }

    /// Sends a batch, and returns one reply for each request, in the same order. The futures are first polled in the
    /// order of the batches. They need no timeout, because the sender applies one.
    fn send(
        &self,
        batch: Vec<Self::Request>,
        progress: &Progress,
    ) -> impl Future<Output = Vec<Self::Reply>> + Send;

    /// Whether the server has sent this reply. A connection that breaks after a long silence must not count as slow.
    fn is_from_server(&self, reply: &Self::Reply) -> bool;

    /// Whether the socket is closed. The requests in the queue then fail without being sent.
    fn is_closed(&self) -> bool {
        false
    }

    /// Called when the connection has become suspect, has recovered, or was given up.
    fn health_changed(&self, health: Health);

    /// Called when the sender's task has ended, with its runtime or by a panic. That says nothing about the server.
    fn ended(&self) {}
}

/// The reply to a request.
#[derive(Debug)]
pub struct Sent<R> {
    /// An instant after the request's time in the queue, and before it was sent. A lease can safely be counted from
    /// here, because the server cannot have started it earlier.
    pub at: Instant,
    pub reply: R,
}

type Outcome<T> = Result<Sent<<T as Transport>::Reply>, SendError>;

/// The way back to the caller of a queued request.
type Caller<T> = oneshot::Sender<Outcome<T>>;

/// Sends the requests of one connection. Dropping it drops those in flight.
pub struct Sender<T: Transport> {
    inner: Arc<SenderInner<T>>,
    task: AbortHandle,
    runtime: runtime::Id,
}

/// What the callers and the task share.
struct SenderInner<T: Transport> {
    transport: T,
    progress: Arc<Progress>,
    /// Numbers the batches, where replies come in any order.
    sent_batches: AtomicU64,
    state: Mutex<SenderState<T>>,
    /// Notified when the task has work.
    wake: Notify,
    backpressure: Backpressure,
}

struct SenderState<T: Transport> {
    queue: Queue<T::Request, Caller<T>>,
    /// The batches in flight, by [`Track`].
    in_flight: [usize; Track::ALL.len()],
    /// Whether a caller awaits a direct request. That request is not counted in `in_flight`: its caller may stop
    /// polling it, and would then block the queue of a transport that allows only one batch.
    has_direct: bool,
    /// Direct requests whose callers have gone. The task takes them over and polls them to their end.
    orphans: Vec<PendingBatch<T>>,
    /// Whether the task has ended, or is about to.
    is_closed: bool,
}

impl<T: Transport> SenderState<T> {
    /// Whether no request is queued or in flight.
    fn is_idle(&self) -> bool {
        !self.has_direct && self.queue.is_empty() && self.in_flight == [0; Track::ALL.len()]
    }
}

/// A batch on its way, which yields the replies.
type PendingBatch<T> = BoxFuture<'static, Result<Vec<<T as Transport>::Reply>, SendError>>;

impl<T: Transport> Sender<T> {
    /// Starts the sender's task on the current runtime.
    pub fn new(transport: T, latency: Latency) -> Self {
        let state = Mutex::new(SenderState {
            queue: Queue::default(),
            in_flight: Default::default(),
            has_direct: false,
            orphans: Vec::new(),
            is_closed: false,
        });
        let (wake, backpressure) = (Notify::new(), Backpressure::default());
        let inner = Arc::new_cyclic(|inner: &Weak<SenderInner<T>>| {
            let inner = Weak::clone(inner);
            let on_change = move |health| {
                if let Some(inner) = inner.upgrade() {
                    inner.transport.health_changed(health);
                }
            };
            SenderInner {
                transport,
                progress: Arc::new(Progress::new(latency, on_change)),
                sent_batches: AtomicU64::new(0),
                state,
                wake,
                backpressure,
            }
        });
        let task = tokio::spawn(SenderTask(Arc::clone(&inner)).run()).abort_handle();
        Self { inner, task, runtime: Handle::current().id() }
    }

    pub fn progress(&self) -> &Arc<Progress> {
        &self.inner.progress
    }

    pub fn health(&self) -> Health {
        self.inner.progress.health()
    }

    /// Sends a request in its lane, and returns its reply.
    ///
    /// # Cancel safety
    ///
    /// A request that is still in the queue is withdrawn, unless its [`Lane`] says otherwise. Any other request runs
    /// to its end.
    pub async fn send(&self, lane: Lane<'_>, request: T::Request) -> Outcome<T> {
        let is_local = Handle::try_current().is_ok_and(|current| current.id() == self.runtime);
        match &mut self.inner.admit(lane, request, is_local)? {
            Admitted::Direct(direct) => {
                let reply = direct.replies().await?.pop();
                Ok(Sent { at: direct.at, reply: reply.ok_or(SendError::NoReply)? })
            }
            Admitted::Queued(queued, reply) => {
                let at = now();
                self.inner.progress.note_at(Event::Queued, at);
                // On the sender's runtime, a batch that is not sent yet only means that we are busy. A caller on
                // another runtime cannot wait for the send: the sender's runtime may be blocked for good.
                let waiting = if is_local { Waiting::QueuedCaller } else { Waiting::Caller };
                let progress = &self.inner.progress;
                let due = at + progress.latency.timeout();
                // Each queued request has a timer, because its batch may not leave before the caller has to give up.
                // A request that leaves with the next batch could do without one, which would be cheaper. But the lanes
                // take turns, so that is hard to predict here.
                //
                // Boxed, so that the timer does not enlarge the future of every request.
                let reply = Box::pin(progress.await_reply((at, due), waiting, reply)).await;
                let reply = reply.map_err(|error| queued.fail(error))?;
                // The request has left the queue, so the drop need not lock it and search.
                queued.entry = None;
                if matches!(reply, Ok(Err(SendError::Broken))) {
                    lane.note_withdrawn();
                }
                reply.unwrap_or(Err(SendError::Closed))
            }
        }
    }
}

impl<T: Transport> Drop for Sender<T> {
    fn drop(&mut self) {
        // Tells the task that this end is no failure of the connection.
        lock(&self.inner.state).is_closed = true;
        self.task.abort();
    }
}

impl<T: Transport> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender").field("progress", &self.inner.progress).finish_non_exhaustive()
    }
}

enum Admitted<'a, T: Transport> {
    Direct(DirectRequest<'a, T>),
    Queued(QueuedRequest<'a, T>, oneshot::Receiver<Outcome<T>>),
}

impl<T: Transport> SenderInner<T> {
    /// Decides whether a request is refused, sent directly or queued. `is_local` says whether its caller is on the
    /// sender's runtime.
    fn admit<'a>(
        self: &'a Arc<Self>,
        lane: Lane<'a>,
        request: T::Request,
        is_local: bool,
    ) -> Result<Admitted<'a, T>, SendError> {
        let mut state = lock(&self.state);
        if state.is_closed {
            return Err(SendError::Closed);
        }
        if lane.may_be_refused() && state.queue.len_of(lane) >= MAX_QUEUED {
            return Err(SendError::QueueFull(MAX_QUEUED));
        }
        lane.note_submitted(&self.backpressure);
        if state.is_idle() {
            let at = now();
            // Also for a request that has to take the queue, or it would not be repeated if the connection is stale.
            self.progress.note_at(Event::Resumed, at);
            // Going directly saves two task switches, which are a large part of a lone call to a nearby server.
            //
            // The timer of a direct request belongs to its caller's runtime. If another runtime ended, the sender's
            // task would take the request over, and panic when it polls that timer.
            if is_local && self.transport.may_go_directly(lane, &request) {
                state.has_direct = true;
                drop(state);
                let pending = Some(self.send_batch(vec![request], at));
                return Ok(Admitted::Direct(DirectRequest { inner: self, at, pending }));
            }
        }
        let (caller, reply) = oneshot::channel();
        let is_first = state.queue.len_of(lane) == 0;
        let entry = Some(state.queue.push(lane, request, caller));
        if lane.spec().access == RecordAccess::Write {
            self.update_backpressure(&state);
        }
        drop(state);
        // If others wait in this lane already, the task has been woken for them, or wakes when a batch finishes.
        if is_first {
            self.wake.notify_one();
        }
        Ok(Admitted::Queued(QueuedRequest { inner: self, lane, entry }, reply))
    }

    /// Stops new bodies while more records wait than the replies to one window of requests can cause. With a lower
    /// limit, most calls of an ordinary burst would be stopped, which costs each of them a request.
    ///
    /// The bound in `lock-macros/README.md` follows from this limit. It counts the waiting records and those in
    /// flight: two windows, one batch, and in Redis and etcd the window of large results.
    ///
    /// A connection that was given up stops none. Its records fail anyway, and the calls have moved to a new
    /// connection.
    fn update_backpressure(&self, state: &SenderState<T>) {
        let limit = (T::IN_FLIGHT + 1) * T::BATCH;
        self.backpressure
            .set(state.queue.records() >= limit && self.progress.health() != Health::GivenUp);
    }

    /// Returns the future that sends a batch and awaits its replies, until the connection is given up.
    fn send_batch(self: &Arc<Self>, batch: Vec<T::Request>, at: Instant) -> PendingBatch<T> {
        let inner = Arc::clone(self);
        Box::pin(async move {
            // Tokio makes a task yield once it has used up its budget. That could stop this batch before it is written,
            // and let a later one pass it, such as the one with the release of an acquire in this batch.
            let replies =
                std::pin::pin!(unconstrained(inner.transport.send(batch, &inner.progress)));
            let SenderInner { progress, transport, sent_batches, .. } = &*inner;
            let number =
                (!T::REPLIES_IN_ORDER).then(|| sent_batches.fetch_add(1, Ordering::Relaxed));
            progress.note_at(Event::Sent(number), at);
            let (replies, delay) = progress.await_batch(at, number, replies).await?;
            if replies.iter().any(|reply| transport.is_from_server(reply)) {
                progress.latency.record_reply(at, delay);
            }
            progress.note(Event::Replied(number));
            Ok(replies)
        })
    }
}

/// A request that is sent from its caller's task. If the caller drops it, the sender's task takes it over.
struct DirectRequest<'a, T: Transport> {
    inner: &'a SenderInner<T>,
    at: Instant,
    pending: Option<PendingBatch<T>>,
}

impl<T: Transport> DirectRequest<'_, T> {
    /// Awaits the replies for as long as the caller may. The timer of the batch wakes this task too, so the caller
    /// needs no timer of its own until the connection is suspect.
    ///
    /// On a slow server, the caller sets its timer at once. Otherwise, a quick reply on another connection could lower
    /// the limit before the caller has read it, and the call would fail just before its connection is replaced.
    async fn replies(&mut self) -> Result<Vec<T::Reply>, SendError> {
        let progress = &*self.inner.progress;
        let needs_timer =
            || progress.health() == Health::Suspect || !progress.latency.allowance().is_zero();
        let while_healthy = poll_fn(|cx| match self.poll(cx) {
            Poll::Pending if needs_timer() => Poll::Ready(None),
            polled => polled.map(Some),
        });
        if let Some(replies) = while_healthy.await {
            return replies;
        }
        let times = (self.at, now());
        Box::pin(progress.await_reply(times, Waiting::Caller, poll_fn(|cx| self.poll(cx)))).await?
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<T::Reply>, SendError>> {
        let Some(mut pending) = self.pending.take() else { return Poll::Pending };
        let replies = pending.as_mut().poll(cx);
        self.pending = replies.is_pending().then_some(pending);
        replies
    }
}

impl<T: Transport> Drop for DirectRequest<'_, T> {
    fn drop(&mut self) {
        let mut state = lock(&self.inner.state);
        state.has_direct = false;
        if let Some(pending) = self.pending.take_if(|_| !state.is_closed) {
            state.in_flight[Track::Common as usize] += 1;
            state.orphans.push(pending);
            self.inner.wake.notify_one();
        }
    }
}

/// A request that may still be in the queue. Dropping it withdraws the request, unless that outlives its caller.
struct QueuedRequest<'a, T: Transport> {
    inner: &'a SenderInner<T>,
    lane: Lane<'a>,
    /// `None` once the request is known to have left the queue.
    entry: Option<EntryId>,
}

impl<T: Transport> QueuedRequest<'_, T> {
    /// Ends the wait for a reply. If the request can still be withdrawn, the error says that it was not executed, so
    /// the caller has nothing to clean up.
    fn fail(&mut self, error: SendError) -> SendError {
        if !self.lane.outlives_caller() {
            return if self.withdraw() { error.unsent() } else { error };
        }
        // A release normally stays queued, in case the server recovers. On an overloaded one, it has to go: Redlock's callers
        // wait only for a majority, so the queue of one slow server would grow without a limit.
        if matches!(error, SendError::Overloaded(_)) {
            self.withdraw();
        }
        error
    }

    /// Takes the request out of the queue, and returns whether it was still there.
    fn withdraw(&mut self) -> bool {
        let entry = self.entry.take().and_then(|at| lock(&self.inner.state).queue.remove(at));
        entry.inspect(|_| self.lane.note_withdrawn()).is_some()
    }
}

impl<T: Transport> Drop for QueuedRequest<'_, T> {
    fn drop(&mut self) {
        if !self.lane.outlives_caller() {
            self.withdraw();
        }
    }
}
