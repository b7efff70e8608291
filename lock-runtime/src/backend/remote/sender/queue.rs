//! [`Queue`]: the requests that wait for a connection, ordered by [`Lane`] and then by arrival.
//!
//! When a server stalls, thousands of callers may withdraw their requests at once. Removing each from the middle of a
//! deque would take quadratic time. So entries are numbered, a withdrawal finds its entry by binary search and leaves a
//! gap, and the gaps are removed together.

use std::collections::VecDeque;
use std::ops::Range;

use crate::store::send_count::SendCount;

/// The kind of a request, which decides its priority and what happens when it is dropped.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Lane<'a> {
    /// Keeps leases alive. It waits for no request of another kind, because a late renewal loses the lock.
    Renewal,
    /// Frees a lock. It goes before acquires, and is sent even if its caller has gone.
    Release,
    /// Frees a lock for the next waiter. All requests of its claim have their replies, so it cannot overtake its own
    /// acquire, and may be sent beside any batch.
    HandOver,
    /// May take a lock, or join its queue. The claim counts these requests, and needs no release if all of them were
    /// withdrawn. So a request that may leave something in the store must not use another lane.
    Acquire(&'a SendCount),
    /// Anything else, with the same priority as acquires.
    Other,
}

/// The lanes that share a window of batches in flight. Renewals have their own, so that a burst cannot fill it.
#[derive(Debug, Clone, Copy)]
pub(super) enum Track {
    Renewals,
    Common,
}

impl Lane<'_> {
    pub(super) fn track(self) -> Track {
        if matches!(self, Self::Renewal) { Track::Renewals } else { Track::Common }
    }

    pub(super) fn is_release(self) -> bool {
        matches!(self, Self::Release | Self::HandOver)
    }

    pub(super) fn may_be_refused(self) -> bool {
        matches!(self, Self::Acquire(_) | Self::Other)
    }

    pub(super) fn note_submitted(self) {
        if let Self::Acquire(send_count) = self {
            send_count.note_submitted();
        }
    }

    pub(super) fn note_withdrawn(self) {
        if let Self::Acquire(send_count) = self {
            send_count.note_withdrawn();
        }
    }
}

/// Identifies a queued request: the index of its deque, and the number of its arrival.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntryId(usize, u64);

/// Requests `R`, each with its caller `C`.
pub(super) struct Queue<R, C> {
    /// Renewals, releases, and all others. A withdrawn request leaves a gap, but never at the front.
    deques: [VecDeque<Entry<R, C>>; 3],
    len: usize,
    arrivals: u64,
}

type Entry<R, C> = (u64, Option<(R, C)>);

impl Track {
    /// Returns the indices of its deques, in the order of their priority.
    fn deques(self) -> Range<usize> {
        match self {
            Self::Renewals => 0..1,
            Self::Common => 1..3,
        }
    }
}

impl<R, C> Default for Queue<R, C> {
    fn default() -> Self {
        Self { deques: Default::default(), len: 0, arrivals: 0 }
    }
}

impl<R, C> Queue<R, C> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn has(&self, track: Track) -> bool {
        self.deques[track.deques()].iter().any(|deque| !deque.is_empty())
    }

    pub(super) fn push(&mut self, lane: Lane<'_>, request: R, caller: C) -> EntryId {
        let index = match lane {
            Lane::Renewal => 0,
            Lane::Release | Lane::HandOver => 1,
            Lane::Acquire(_) | Lane::Other => 2,
        };
        self.len += 1;
        self.arrivals += 1;
        self.deques[index].push_back((self.arrivals, Some((request, caller))));
        EntryId(index, self.arrivals)
    }

    /// Withdraws a request. Returns `None` if it has left the queue.
    pub(super) fn remove(&mut self, EntryId(deque, arrival): EntryId) -> Option<(R, C)> {
        let deque = &mut self.deques[deque];
        let index = deque.binary_search_by_key(&arrival, |(arrival, _)| *arrival).ok()?;
        let entry = deque[index].1.take()?;
        self.len -= 1;
        // Compacts only when more than half are gaps, so that the cost for each withdrawal stays constant.
        if deque.len() > 2 * self.len {
            deque.retain(|(_, entry)| entry.is_some());
        }
        trim(deque);
        Some(entry)
    }

    /// Takes the first request of a track, and those behind it that may join it, up to `most`.
    pub(super) fn take(
        &mut self,
        track: Track,
        most: usize,
        joins: impl Fn(&[R], &R) -> bool,
    ) -> (Vec<R>, Vec<C>) {
        let size = most.min(self.len);
        let (mut batch, mut callers) = (Vec::with_capacity(size), Vec::with_capacity(size));
        let waiting = &mut self.deques[track.deques()];
        while batch.len() < most
            && let Some(deque) = waiting.iter_mut().find(|deque| !deque.is_empty())
            && let Some((request, caller)) =
                deque[0].1.take_if(|(next, _)| batch.is_empty() || joins(&batch, next))
        {
            batch.push(request);
            callers.push(caller);
            trim(deque);
        }
        self.len -= batch.len();
        (batch, callers)
    }
}

/// Removes the gaps at the front, on which `has` and `take` rely, and frees the memory that a burst has left.
fn trim<R, C>(deque: &mut VecDeque<Entry<R, C>>) {
    while deque.front().is_some_and(|(_, entry)| entry.is_none()) {
        deque.pop_front();
    }
    if deque.is_empty() {
        deque.shrink_to(256);
    }
}
