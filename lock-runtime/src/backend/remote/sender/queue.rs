//! [`Queue`]: the requests that wait for a connection, by [`Lane`] and then by arrival.

use std::collections::VecDeque;
use std::ops::Range;

use crate::store::send_count::SendCount;

/// The kind of a request, which decides its turn.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Lane<'a> {
    /// Keeps leases alive, and waits for no request of another kind.
    Renewal,
    /// Frees a lock.
    Release,
    /// Frees a lock for the next waiter. All requests of its claim have their replies, so it may pass any batch.
    HandOver,
    /// May take a lock, or a place in its queue. All such requests of a claim have to name its send_count.
    Acquire(&'a SendCount),
    /// Anything else, in turn with the acquires.
    Other,
}

/// The lanes that share places in flight.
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

/// Where a request is in the queue: its line, and the number of its arrival there.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place(usize, u64);

/// Requests `R`, each with its caller `C`.
pub(super) struct Queue<R, C> {
    /// Renewals, releases, and all others. A withdrawn request leaves a gap, but never at the front.
    lines: [VecDeque<Entry<R, C>>; 3],
    len: usize,
    arrivals: u64,
}

type Entry<R, C> = (u64, Option<(R, C)>);

impl Track {
    /// Its lines, in the order of their priority.
    fn lines(self) -> Range<usize> {
        match self {
            Self::Renewals => 0..1,
            Self::Common => 1..3,
        }
    }
}

impl<R, C> Default for Queue<R, C> {
    fn default() -> Self {
        Self { lines: Default::default(), len: 0, arrivals: 0 }
    }
}

impl<R, C> Queue<R, C> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn has(&self, track: Track) -> bool {
        self.lines[track.lines()].iter().any(|line| !line.is_empty())
    }

    pub(super) fn push(&mut self, lane: Lane<'_>, request: R, caller: C) -> Place {
        let index = match lane {
            Lane::Renewal => 0,
            Lane::Release | Lane::HandOver => 1,
            Lane::Acquire(_) | Lane::Other => 2,
        };
        self.len += 1;
        self.arrivals += 1;
        self.lines[index].push_back((self.arrivals, Some((request, caller))));
        Place(index, self.arrivals)
    }

    pub(super) fn remove(&mut self, Place(line, arrival): Place) -> Option<(R, C)> {
        let line = &mut self.lines[line];
        let index = line.binary_search_by_key(&arrival, |(arrival, _)| *arrival).ok()?;
        let entry = line[index].1.take()?;
        self.len -= 1;
        if line.len() > 2 * self.len {
            line.retain(|(_, entry)| entry.is_some());
        }
        trim(line);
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
        let waiting = &mut self.lines[track.lines()];
        while batch.len() < most
            && let Some(line) = waiting.iter_mut().find(|line| !line.is_empty())
            && let Some((request, caller)) =
                line[0].1.take_if(|(next, _)| batch.is_empty() || joins(&batch, next))
        {
            batch.push(request);
            callers.push(caller);
            trim(line);
        }
        self.len -= batch.len();
        (batch, callers)
    }
}

/// Removes the gaps at the front of a line, and returns the memory of a burst.
fn trim<R, C>(line: &mut VecDeque<Entry<R, C>>) {
    while line.front().is_some_and(|(_, entry)| entry.is_none()) {
        line.pop_front();
    }
    if line.is_empty() {
        line.shrink_to(256);
    }
}
