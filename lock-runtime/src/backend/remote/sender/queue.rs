//! [`Queue`]: the requests that wait for a connection, in the line of their [`Lane`].
//!
//! **The lanes take turns.** With a fixed priority, a flood in the first lane would keep the others waiting for ever.
//! With one line for all, each lock would wait behind the whole flood. So each batch begins with the lane after the one
//! that began the last batch, and a request at the front of its lane is passed by at most four batches.
//!
//! **Old calls finish before new ones begin.** Equal turns do not ensure that, because records may be slower to write
//! than locks are to take. Finished bodies would pile up, and all run again after a crash. So while more than one batch
//! of records waits, a lane that [begins](Role::Begins) calls sends only one request for every [`RECORDS_PER_START`]
//! records. The records then catch up, and that lane still moves. Only calls with `once` use those lanes.
//!
//! When a server stalls, thousands of callers may withdraw their requests at once. Removing each from the middle of a
//! deque would take quadratic time. So entries are numbered, a withdrawal finds its entry by binary search and leaves a
//! gap, and the gaps are removed together.

use std::collections::VecDeque;

use super::lane::{Lane, Place, Role, Track};

/// How many records have to be sent for each request that begins a call, while records are behind. Two lanes begin
/// calls, so together they add records half as fast as those are sent.
const RECORDS_PER_START: usize = 4;
/// How much credit a line can save up. Without a limit, the credit from a quiet hour would let a whole burst pass.
const MAX_CREDIT: usize = 32 * RECORDS_PER_START;

/// Identifies a queued request: its line, and the number of its arrival.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntryId(Place, u64);

/// Requests `R`, each with its caller `C`.
pub(super) struct Queue<R, C> {
    /// The lines of each [`Track`]. A line is added when its lane is first used.
    lines: [Vec<Line<R, C>>; Track::ALL.len()],
    /// For each track, the line whose turn it is.
    turns: [usize; Track::ALL.len()],
    arrivals: u64,
}

/// The requests of one lane, in order of arrival.
struct Line<R, C> {
    /// A withdrawn request leaves a gap, but never at the front.
    entries: VecDeque<(u64, Option<(R, C)>)>,
    /// The number of entries without the gaps.
    len: usize,
    role: Role,
    /// Grows by one for each record that is sent, and falls by [`RECORDS_PER_START`] for each request of this line.
    credit: usize,
}

impl<R, C> Default for Queue<R, C> {
    fn default() -> Self {
        Self { lines: Default::default(), turns: Default::default(), arrivals: 0 }
    }
}

impl<R, C> Queue<R, C> {
    pub(super) fn is_empty(&self) -> bool {
        self.lines.iter().flatten().all(|line| line.len == 0)
    }

    pub(super) fn len_of(&self, lane: Lane<'_>) -> usize {
        let Place { track, line, .. } = lane.place();
        self.lines[track as usize].get(line).map_or(0, |line| line.len)
    }

    pub(super) fn has(&self, track: Track) -> bool {
        self.lines[track as usize].iter().any(|line| line.len > 0)
    }

    /// Returns how many records wait to be written.
    pub(super) fn records(&self) -> usize {
        let lines = self.lines.iter().flatten();
        lines.filter(|line| line.role == Role::Records).map(|line| line.len).sum()
    }

    pub(super) fn push(&mut self, lane: Lane<'_>, request: R, caller: C) -> EntryId {
        let place @ Place { track, .. } = lane.place();
        // While no lane is waiting for its turn, releases go first. An acquire in the same batch then finds its key
        // free.
        if !self.has(track) {
            self.turns[track as usize] = 0;
        }
        let lines = &mut self.lines[track as usize];
        if lines.len() <= place.line {
            lines.resize_with(place.line + 1, Line::new);
        }
        let Line { entries, len, role, .. } = &mut lines[place.line];
        self.arrivals += 1;
        entries.push_back((self.arrivals, Some((request, caller))));
        *len += 1;
        *role = place.role;
        EntryId(place, self.arrivals)
    }

    /// Withdraws a request. Returns `None` if it has left the queue.
    pub(super) fn remove(&mut self, EntryId(place, arrival): EntryId) -> Option<(R, C)> {
        let line = self.lines[place.track as usize].get_mut(place.line)?;
        let index = line.entries.binary_search_by_key(&arrival, |(arrival, _)| *arrival).ok()?;
        let entry = line.entries[index].1.take()?;
        line.note_removal();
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
        let size = most.min(self.lines[track as usize].iter().map(|line| line.len).sum());
        if size == 0 {
            return None;
        }
        let records = self.records();
        let are_records_behind = records > most;
        let lines = &mut self.lines[track as usize];
        let turn = &mut self.turns[track as usize];
        let mut batch = Vec::with_capacity(size);
        let mut callers = Vec::with_capacity(size);
        'batch: for index in (*turn..lines.len()).chain(0..*turn) {
            let line = &mut lines[index];
            let needs_credit = are_records_behind && line.role == Role::Begins;
            while batch.len() < size && (!needs_credit || line.credit >= RECORDS_PER_START) {
                let Some((_, front)) = line.entries.front_mut() else { break };
                let may_join = |(next, _): &mut (R, C)| batch.is_empty() || joins(&batch, next);
                let Some((request, caller)) = front.take_if(may_join) else { break 'batch };
                line.note_removal();
                line.credit = line.credit.saturating_sub(RECORDS_PER_START);
                if batch.is_empty() {
                    *turn = index + 1;
                }
                batch.push(request);
                callers.push(caller);
            }
        }
        if records > 0 {
            let sent = records - self.records();
            for line in self.lines.iter_mut().flatten() {
                line.credit = MAX_CREDIT.min(line.credit + sent);
            }
        }
        (!batch.is_empty()).then_some((batch, callers))
    }
}

impl<R, C> Line<R, C> {
    fn new() -> Self {
        Self { entries: VecDeque::new(), len: 0, role: Role::default(), credit: 0 }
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
