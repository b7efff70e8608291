//! [`Queue`]: the requests that wait for a connection, in order within their [`Lane`].
//!
//! **The lanes take turns.** With a fixed priority, a flood in the first lane would keep the others waiting for ever.
//! With one lane for all, each lock would wait behind the whole flood. So each batch begins with the lane after the one
//! that began the last batch, and a request at the front of its lane is passed by at most four batches.
//!
//! **Old calls finish before new ones begin.** Equal turns do not ensure that, because records may be slower to write
//! than locks are to take. Finished bodies would pile up, and all run again after a crash. So while more than one batch
//! of records waits, a lane that [reads](RecordAccess::Read) records sends only one request for every
//! [`RECORDS_PER_START`] records. The records then catch up, and that lane still moves. Each call with `once` begins
//! with such a read. Acquires keep their turns.
//!
//! When a server stalls, thousands of callers may withdraw their requests at once. Removing each from the middle of a
//! deque would take quadratic time. So entries are numbered, a withdrawal finds its entry by binary search and leaves a
//! gap, and the gaps are removed together.

use std::collections::VecDeque;

use super::lane::{Lane, LaneSpec, RecordAccess, Track};

/// How many records have to be sent for each request that begins a call, while records are behind. Two lanes begin
/// calls, so together they add records half as fast as those are sent.
const RECORDS_PER_START: usize = 4;
/// How much credit a lane can save up. Without a limit, the credit from a quiet hour would let a whole burst pass.
const MAX_CREDIT: usize = 32 * RECORDS_PER_START;

/// Identifies a queued request: its lane, and the number of its arrival.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntryId(LaneSpec, u64);

/// Requests `R`, each with its caller `C`.
pub(super) struct Queue<R, C> {
    /// The lanes of each [`Track`]. A lane is added when it is first used.
    lanes: [Vec<LaneQueue<R, C>>; Track::ALL.len()],
    /// For each track, the lane whose turn it is.
    turns: [usize; Track::ALL.len()],
    arrivals: u64,
}

/// The requests of one lane, in order of arrival.
struct LaneQueue<R, C> {
    /// A withdrawn request leaves a gap, but never at the front.
    entries: VecDeque<(u64, Option<(R, C)>)>,
    /// The number of entries without the gaps.
    len: usize,
    access: RecordAccess,
    /// Grows by one for each record that is sent, and falls by [`RECORDS_PER_START`] for each request of this lane.
    credit: usize,
}

impl<R, C> Default for Queue<R, C> {
    fn default() -> Self {
        Self { lanes: Default::default(), turns: Default::default(), arrivals: 0 }
    }
}

impl<R, C> Queue<R, C> {
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.iter().flatten().all(|lane| lane.len == 0)
    }

    pub(super) fn len_of(&self, lane: Lane<'_>) -> usize {
        let LaneSpec { track, index, .. } = lane.spec();
        self.lanes[track as usize].get(index).map_or(0, |queue| queue.len)
    }

    pub(super) fn has(&self, track: Track) -> bool {
        self.lanes[track as usize].iter().any(|lane| lane.len > 0)
    }

    /// Returns how many records wait to be written.
    pub(super) fn records(&self) -> usize {
        let lanes = self.lanes.iter().flatten();
        lanes.filter(|lane| lane.access == RecordAccess::Write).map(|lane| lane.len).sum()
    }

    pub(super) fn push(&mut self, lane: Lane<'_>, request: R, caller: C) -> EntryId {
        let spec @ LaneSpec { track, .. } = lane.spec();
        // While no lane is waiting for its turn, releases go first. An acquire in the same batch then finds its key
        // free.
        if !self.has(track) {
            self.turns[track as usize] = 0;
        }
        let lanes = &mut self.lanes[track as usize];
        if lanes.len() <= spec.index {
            lanes.resize_with(spec.index + 1, LaneQueue::new);
        }
        let LaneQueue { entries, len, access, .. } = &mut lanes[spec.index];
        self.arrivals += 1;
        entries.push_back((self.arrivals, Some((request, caller))));
        *len += 1;
        *access = spec.access;
        EntryId(spec, self.arrivals)
    }

    /// Withdraws a request. Returns `None` if it has left the queue.
    pub(super) fn remove(&mut self, EntryId(spec, arrival): EntryId) -> Option<(R, C)> {
        let lane = self.lanes[spec.track as usize].get_mut(spec.index)?;
        let index = lane.entries.binary_search_by_key(&arrival, |(arrival, _)| *arrival).ok()?;
        let entry = lane.entries[index].1.take()?;
        lane.note_removal();
        Some(entry)
    }

    /// Takes a batch of up to `most` requests from the lane whose turn it is. If that lane runs out, the batch goes on
    /// with the following ones. It ends before the first request that may not join it.
    ///
    /// Returns `None` if the track has no requests, or only ones that have to wait for records.
    pub(super) fn take(
        &mut self,
        track: Track,
        most: usize,
        joins: impl Fn(&[R], &R) -> bool,
    ) -> Option<(Vec<R>, Vec<C>)> {
        let size = most.min(self.lanes[track as usize].iter().map(|lane| lane.len).sum());
        if size == 0 {
            return None;
        }
        let records = self.records();
        let are_records_behind = records > most;
        let lanes = &mut self.lanes[track as usize];
        let turn = &mut self.turns[track as usize];
        let mut batch = Vec::with_capacity(size);
        let mut callers = Vec::with_capacity(size);
        'batch: for index in (*turn..lanes.len()).chain(0..*turn) {
            let lane = &mut lanes[index];
            let needs_credit = are_records_behind && lane.access == RecordAccess::Read;
            while batch.len() < size && (!needs_credit || lane.credit >= RECORDS_PER_START) {
                let Some((_, front)) = lane.entries.front_mut() else { break };
                let may_join = |(next, _): &mut (R, C)| batch.is_empty() || joins(&batch, next);
                let Some((request, caller)) = front.take_if(may_join) else { break 'batch };
                lane.note_removal();
                lane.credit = lane.credit.saturating_sub(RECORDS_PER_START);
                if batch.is_empty() {
                    *turn = index + 1;
                }
                batch.push(request);
                callers.push(caller);
            }
        }
        if records > 0 {
            let sent = records - self.records();
            for lane in self.lanes.iter_mut().flatten() {
                lane.credit = MAX_CREDIT.min(lane.credit + sent);
            }
        }
        (!batch.is_empty()).then_some((batch, callers))
    }
}

impl<R, C> LaneQueue<R, C> {
    fn new() -> Self {
        Self { entries: VecDeque::new(), len: 0, access: RecordAccess::default(), credit: 0 }
    }

    /// Counts a new gap, and removes the gaps that are in the way.
    fn note_removal(&mut self) {
        self.len -= 1;
        while self.entries.front().is_some_and(|(_, entry)| entry.is_none()) {
            self.entries.pop_front();
        }
        // Compacts only when more than half are gaps, so that the cost for each withdrawal stays constant.
        if self.entries.len() > 2 * self.len {
            self.entries.retain(|(_, entry)| entry.is_some());
        }
        // Frees the memory that a burst has left.
        if self.len == 0 {
            self.entries.shrink_to(256);
        }
    }
}
