//! [`Lane`]: the kinds of request, and the one table that says where each of them waits.

use contract::RecordValue;
use contract::internal::{Backpressure, SendReport};

/// The size in bytes above which a value of `replay` has to use the bulk lanes. A full window of Redis,
/// with 2,048 requests, then carries at most 6 MiB of values. That has to stay below 8 MiB: Redis closes a connection
/// that has subscribed to a channel if its unread replies exceed that size for a minute.
pub const MAX_SMALL: usize = 3 * 1024;

/// The kind of a request, which decides where it waits, and what happens when it is dropped.
#[derive(Debug, Clone, Copy)]
pub enum Lane<'a> {
    /// Keeps leases alive. It waits for no request of another kind, because a late renewal loses the lock.
    Renewal,
    /// Frees a lock, or deletes a record. It is sent even if its caller has gone.
    Release,
    /// Writes the record of a body that has finished. It is sent even if its caller has gone.
    WriteRecord,
    /// May take a lock, or join its queue. The claim counts these requests, and needs no release if all of them were
    /// withdrawn. So a request that may leave something in the store must not use another lane.
    Acquire(&'a SendReport),
    /// Shows a claim whether it can have the lock, and leaves nothing that needs a release. It waits with the acquires,
    /// or a flood of look-ups would keep a free lock from its next holder.
    Poll,
    /// Reads the record of `once`. Duplicates need no lock for that, so nothing limits how often they ask.
    ReadRecord,
    /// Anything else, such as a look-up.
    Other,
    /// Reads a value of `replay` that may have more than [`MAX_SMALL`] bytes.
    LargeRead,
    /// Writes a record with such a value.
    LargeWrite,
    /// Lists keys, waiters or connections.
    Listing,
}

/// The lanes that share a window of batches in flight.
#[derive(Debug, Clone, Copy)]
pub(super) enum Track {
    /// A window of their own, so that a burst cannot fill it.
    Renewals,
    Common,
    /// Large requests and replies. Only few are in flight, because all other requests wait behind their bytes.
    Bulk,
}

impl Track {
    pub(super) const ALL: [Self; 3] = [Self::Renewals, Self::Common, Self::Bulk];
}

/// What the requests of a lane do with the records of `once`. The queue slows the reads down while the writes are
/// behind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RecordAccess {
    /// Reads a record, as each call with `once` does before its body. Acquires are not slowed down, or calls without
    /// `once` would wait for records too.
    Read,
    /// Writes a record. The body has run, and would run again if the process crashed before this request is sent.
    Write,
    #[default]
    None,
}

/// Where the requests of a lane wait, and how they are scheduled.
#[derive(Debug, Clone, Copy)]
pub(super) struct LaneSpec {
    pub(super) track: Track,
    /// The lane's position in its track. The lanes of a track take turns in this order.
    pub(super) index: usize,
    pub(super) access: RecordAccess,
}

impl Lane<'_> {
    /// Returns the lane in which a record with this value is written.
    pub fn of_write(value: &RecordValue) -> Self {
        if value.as_bytes().len() > MAX_SMALL { Self::LargeWrite } else { Self::WriteRecord }
    }

    pub(super) fn spec(self) -> LaneSpec {
        let (track, index, access) = match self {
            Self::Renewal => (Track::Renewals, 0, RecordAccess::None),
            Self::Release => (Track::Common, 0, RecordAccess::None),
            Self::WriteRecord => (Track::Common, 1, RecordAccess::Write),
            Self::Acquire(_) | Self::Poll => (Track::Common, 2, RecordAccess::None),
            Self::ReadRecord => (Track::Common, 3, RecordAccess::Read),
            Self::Other => (Track::Common, 4, RecordAccess::None),
            Self::LargeWrite => (Track::Bulk, 0, RecordAccess::Write),
            Self::LargeRead => (Track::Bulk, 1, RecordAccess::Read),
            Self::Listing => (Track::Bulk, 2, RecordAccess::None),
        };
        LaneSpec { track, index, access }
    }

    /// Whether the request is sent even if its caller has gone.
    pub(super) fn outlives_caller(self) -> bool {
        matches!(self, Self::Release | Self::WriteRecord)
    }

    pub(super) fn may_be_refused(self) -> bool {
        !self.outlives_caller() && !matches!(self, Self::Renewal)
    }

    pub(super) fn note_submitted(self, backpressure: &Backpressure) {
        if let Self::Acquire(send_report) = self {
            send_report.note_submitted(backpressure);
        }
    }

    pub(super) fn note_withdrawn(self) {
        if let Self::Acquire(send_report) = self {
            send_report.note_withdrawn();
        }
    }
}
