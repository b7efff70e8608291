//! [`Queue`]: the requests that wait for a connection, by [`Lane`] and then by arrival.

use std::collections::BTreeMap;

use crate::store::footprint::Footprint;

/// The kind of a request, which decides its turn.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Lane<'a> {
    /// Keeps leases alive, and waits for no request of another kind.
    Renewal,
    /// Frees a lock.
    Release,
    /// May take a lock, or a place in its queue. All such requests of a claim have to name its footprint.
    Acquire(&'a Footprint),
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

    pub(super) fn may_be_refused(self) -> bool {
        matches!(self, Self::Acquire(_) | Self::Other)
    }

    pub(super) fn note_submitted(self) {
        if let Self::Acquire(footprint) = self {
            footprint.note_submitted();
        }
    }

    pub(super) fn note_withdrawn(self) {
        if let Self::Acquire(footprint) = self {
            footprint.note_withdrawn();
        }
    }
}

/// Where a request is in the queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place(Track, Rank);

/// Whether a request lets releases pass, and the number of its arrival.
type Rank = (bool, u64);

/// Requests `R`, each with its caller `C`.
pub(super) struct Queue<R, C> {
    tracks: [BTreeMap<Rank, (R, C)>; 2],
    arrivals: u64,
}

impl<R, C> Default for Queue<R, C> {
    fn default() -> Self {
        Self { tracks: Default::default(), arrivals: 0 }
    }
}

impl<R, C> Queue<R, C> {
    pub(super) fn len(&self) -> usize {
        self.tracks.iter().map(BTreeMap::len).sum()
    }

    pub(super) fn has(&self, track: Track) -> bool {
        !self.tracks[track as usize].is_empty()
    }

    pub(super) fn push(&mut self, lane: Lane<'_>, request: R, caller: C) -> Place {
        self.arrivals += 1;
        let rank = (!matches!(lane, Lane::Release), self.arrivals);
        self.tracks[lane.track() as usize].insert(rank, (request, caller));
        Place(lane.track(), rank)
    }

    pub(super) fn remove(&mut self, Place(track, rank): Place) -> Option<(R, C)> {
        self.tracks[track as usize].remove(&rank)
    }

    /// Takes the first request of a track, and those behind it that may join it, up to `most`.
    pub(super) fn take(
        &mut self,
        track: Track,
        most: usize,
        joins: impl Fn(&[R], &R) -> bool,
    ) -> (Vec<R>, Vec<C>) {
        let waiting = &mut self.tracks[track as usize];
        let size = most.min(waiting.len());
        let (mut batch, mut callers) = (Vec::with_capacity(size), Vec::with_capacity(size));
        while batch.len() < most
            && let Some(next) = waiting.first_entry()
            && (batch.is_empty() || joins(&batch, &next.get().0))
        {
            let (request, caller) = next.remove();
            batch.push(request);
            callers.push(caller);
        }
        (batch, callers)
    }
}
