//! [`SenderTask`]: sends what is in the queue in batches, and passes the replies to the callers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;
use std::{mem, thread};

use contract::internal::{lock, now};
use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::task::yield_now;

use super::lane::Track;
use super::{Caller, PendingBatch, SendError, SenderInner, Sent, Transport};
use crate::health::Event;

/// How many requests of [`Track::Bulk`] may be in flight. With the largest results, that is 8 MiB.
/// Redis closes a connection that has subscribed to a channel, as ours do, when 32 MiB of replies wait for it. It
/// also does so after a minute above 8 MiB. Between two of these batches, only the small results remain, which
/// [`MAX_SMALL`](super::lane::MAX_SMALL) keeps below that.
const BULK_IN_FLIGHT: usize = 32;

pub(super) struct SenderTask<T: Transport>(pub(super) Arc<SenderInner<T>>);

/// A batch that has its replies or has failed. It counts as in flight until it is delivered.
struct FinishedBatch<T: Transport> {
    replies: Result<Vec<T::Reply>, SendError>,
    track: Track,
    /// See [`Sent::at`].
    at: Instant,
    callers: Vec<Caller<T>>,
}

impl<T: Transport> SenderTask<T> {
    pub(super) async fn run(self) {
        let SenderInner { transport, state, wake, .. } = &*self.0;
        let mut batches = FuturesUnordered::new();
        let mut finished = VecDeque::new();
        loop {
            if finished.is_empty() {
                tokio::select! {
                    biased;
                    Some(batch) = batches.next() => finished.push_back(batch),
                    () = wake.notified() => {}
                }
            }
            // This also starts the batches of the last pass.
            while let Some(Some(batch)) = batches.next().now_or_never() {
                finished.push_back(batch);
            }
            // If all replies have come at once, the server is idle. If we woke all callers, it would stay idle until
            // the last of them had queued its next request, and then the client would be idle while the server works.
            // So half of the callers wait for the next pass, and then run while the server works for the others.
            let count = if batches.is_empty() { first_half(&finished) } else { finished.len() };
            for batch in finished.drain(..count) {
                self.deliver(batch);
            }
            // Tokio runs a woken task next, ahead of the other callers that are about to send. Without this yield, most
            // batches would hold a single request.
            yield_now().await;
            let mut state = lock(state);
            let at = now();
            for pending in state.orphans.drain(..) {
                batches.push(finish(pending, Track::Common, at, Vec::new()));
            }
            for track in Track::ALL {
                let (window, size) = Self::limits(track);
                let joins = |batch: &[_], next: &_| transport.joins(batch, next);
                while state.in_flight[track as usize] < window
                    && let Some((batch, callers)) = state.queue.take(track, size, joins)
                {
                    state.in_flight[track as usize] += 1;
                    // If the batch were sent, it would fail too, but with an unknown outcome. Each of its acquires would
                    // then need at least one release, which multiplies the load after a cut during a burst.
                    let pending: PendingBatch<T> = if transport.is_closed() {
                        Box::pin(async move {
                            drop(batch); // not here, under the mutex, because requests have destructors
                            Err(SendError::Broken)
                        })
                    } else {
                        self.0.send_batch(batch, at)
                    };
                    batches.push(finish(pending, track, at, callers));
                }
            }
            self.0.update_backpressure(&state);
            let is_idle = state.is_idle();
            drop(state);
            if is_idle {
                self.0.progress.note_at(Event::Drained, at);
            }
        }
    }

    /// Returns how many batches of a track may be in flight, and how many requests each of them may have.
    fn limits(track: Track) -> (usize, usize) {
        match track {
            Track::Renewals | Track::Common => (T::IN_FLIGHT, T::BATCH),
            Track::Bulk => {
                let size = T::BATCH.min(BULK_IN_FLIGHT);
                (BULK_IN_FLIGHT / size, size)
            }
        }
    }

    /// Passes the replies of a batch to the callers that are still there.
    fn deliver(&self, FinishedBatch { replies, track, at, callers }: FinishedBatch<T>) {
        let (mut replies, error) = match replies {
            Ok(replies) => (replies.into_iter(), SendError::NoReply),
            Err(error) => (Vec::new().into_iter(), error),
        };
        lock(&self.0.state).in_flight[track as usize] -= 1;
        for caller in callers {
            let _ = caller.send(replies.next().map(|reply| Sent { at, reply }).ok_or(error));
        }
    }
}

/// Returns how many leading batches contain about half of the callers. Half of the batches would not do: with 32,
/// 31 and 1 callers, only one would be held back, and their next requests would form the same three batches again.
fn first_half<T: Transport>(finished: &VecDeque<FinishedBatch<T>>) -> usize {
    let sizes = finished.iter().map(|batch| batch.callers.len());
    let (all, mut before) = (sizes.clone().sum::<usize>(), 0);
    let is_in_first_half = |size: &usize| {
        let middle = before + size / 2;
        before += size;
        middle <= all / 2
    };
    sizes.take_while(is_in_first_half).count()
}

async fn finish<T: Transport>(
    pending: PendingBatch<T>,
    track: Track,
    at: Instant,
    callers: Vec<Caller<T>>,
) -> FinishedBatch<T> {
    FinishedBatch { replies: pending.await, track, at, callers }
}

/// Fails the queued requests when the task ends, with its runtime or by a panic. Callers on other runtimes would wait
/// in vain. It also gives the connection up, which would otherwise look healthy, and fail each request for ever.
impl<T: Transport> Drop for SenderTask<T> {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        let is_expected = mem::replace(&mut state.is_closed, true);
        self.0.backpressure.set(false);
        // Dropped after the mutex is released, because that wakes callers and runs the destructors of requests.
        let _dropped_unlocked = (mem::take(&mut state.queue), mem::take(&mut state.orphans));
        drop(state);
        if thread::panicking() {
            tracing::error!("the sender of a connection has panicked; the connection is replaced");
        }
        if !is_expected {
            self.0.progress.note(Event::Ended);
            self.0.transport.ended();
        }
    }
}
