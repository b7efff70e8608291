//! The time in which a client believes that it holds a lock, as it records it in the history.

use lock_runtime::{Fence, Lease};

use crate::history::{Attempt, Event, Key, Log, name, now};

/// A recorded hold. Dropping it records the end, so that a panic and a cancellation are covered.
pub(crate) struct Hold<'a> {
    log: &'a Log,
    attempt: Attempt,
    lease: &'a Lease,
    /// The fence of the key, or 0 without one.
    pub(crate) fence: u64,
}

impl<'a> Hold<'a> {
    /// Records the grant of a key to a holder that allows `limit` holders.
    pub(crate) fn begin(
        log: &'a Log,
        attempt: Attempt,
        key: Key,
        limit: u32,
        lease: &'a Lease,
    ) -> Self {
        let (at, fence) = (now(), lease.fence_of(name(key)).map_or(0, Fence::get));
        let deadline = at + lease.remaining();
        log.record_at(at, Event::Granted { attempt, key, fence, limit, deadline });
        Self { log, attempt, lease, fence }
    }

    pub(crate) fn record_deadline(&self) {
        // The clock is read first, so that the recorded deadline is never later than the lease's.
        let at = now();
        let deadline = at + self.lease.remaining();
        self.log.record_at(at, Event::Holds { attempt: self.attempt, deadline });
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.log.record(Event::Ended { attempt: self.attempt });
    }
}
