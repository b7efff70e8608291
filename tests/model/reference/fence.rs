//! The numbers of the grants.

use super::Server;

/// By how much each epoch puts the numbers forward, in microseconds.
const EPOCH_STEP: u64 = 60_000_000;
/// For how long a client may rely on the epoch that a cluster node has reported, in microseconds.
const REPORT_VALID: u64 = 100_000;
/// Greater numbers are not exact as a double, which all numbers of Lua are.
pub(crate) const LAST_FENCE: u64 = (1 << 53) - 1;

/// The epoch of a cluster node, and when it was read, in microseconds.
pub(crate) type Report = (u64, u64);

/// What a client knows about the numbers of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct FenceArgs {
    pub(crate) epoch: Epoch,
    pub(crate) floor: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Epoch {
    /// The epoch of a master outside a cluster.
    Fixed(u64),
    /// The last report of a cluster node.
    Reported(Option<Report>),
}

impl Server {
    /// The number of a grant, and a new report; 0 if the grant needs no number, `None` if there are
    /// no more.
    pub(super) fn fence_of_grant(
        &mut self,
        fenced: bool,
        args: FenceArgs,
    ) -> Option<(u64, Option<Report>)> {
        if fenced { self.next_fence(args) } else { Some((0, None)) }
    }

    pub(super) fn next_fence(&mut self, args: FenceArgs) -> Option<(u64, Option<Report>)> {
        let FenceArgs { epoch, floor } = args;
        let next = self.fence.unwrap_or(0) + 1;
        if next > LAST_FENCE {
            return None;
        }
        let is_valid =
            |(_, at): &Report| self.now_us.checked_sub(*at).is_some_and(|age| age < REPORT_VALID);
        let (epoch, report) = match epoch {
            Epoch::Fixed(epoch) => (epoch, None),
            Epoch::Reported(report) => match report.filter(is_valid) {
                Some((epoch, _)) => (epoch, None),
                None => (self.epoch, Some((self.epoch, self.now_us))),
            },
        };
        let fence = next.max(self.now_us.max(floor + 1) + epoch * EPOCH_STEP);
        self.fence = Some(fence);
        Some((fence, report))
    }
}
