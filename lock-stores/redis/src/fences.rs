//! What the client contributes to the next fence: a [`Floor`], and in a cluster the node's [epoch](ReportedEpoch).
//!
//! The scripts draw the fence. `queue/lua/fence.lua` has the formula, and the reasons for it.

use std::sync::OnceLock;

use contract::StoreError;
use redis::Value;
use transport::Lane;

use super::client::connection::Connection;
use super::client::error::{Cause, ErrorReply as _, unexpected};
use super::client::script::{Call, Script};
use super::keys::LEGACY_COUNTER;
use super::reply::NodeEpoch;

static LEGACY_FENCE: Script =
    Script::new(concat!(include_str!("lua/counter.lua"), include_str!("lua/legacy_fence.lua")));

/// The number that every fence of a server has to exceed: `Builder::fence_floor`, or the last fence in the
/// [`LEGACY_COUNTER`]. That counter may be days ahead of the clock, so without it, fences could go back in an upgrade.
#[derive(Debug)]
pub(crate) struct Floor {
    configured: u64,
    legacy: OnceLock<u64>,
}

impl Floor {
    pub(crate) fn new(configured: u64) -> Self {
        Self { configured, legacy: OnceLock::new() }
    }

    /// Returns the number, as far as it is known.
    pub(crate) fn get(&self) -> u64 {
        self.configured.max(self.legacy.get().copied().unwrap_or(0))
    }

    /// Returns whether the legacy counter has been read.
    pub(crate) fn is_known(&self) -> bool {
        self.legacy.get().is_some()
    }

    /// Reads the legacy counter. The acquire script cannot do that, because the key is in another slot than the lock,
    /// and the Redis user may lack the permission for it. This is a script too, since a proxy is only required to
    /// forward `SET` and scripts.
    pub(crate) async fn read(&self, connection: &Connection) -> Result<(), StoreError> {
        let call = Call { keys: &[LEGACY_COUNTER], args: &[] };
        let number = |reply: &Value| match reply {
            Value::Int(last @ 0..) => Ok(last.unsigned_abs()),
            other => Err(unexpected(other)),
        };
        let last = match LEGACY_FENCE.call(connection, Lane::Other, call).await {
            Ok(sent) => connection.read(&sent.reply, number)?,
            // The documented permissions do not include this key, and locks have to work with them.
            Err(error) if error.is(&Cause::ForbiddenKey) => 0,
            Err(error) => return Err(error),
        };
        self.legacy.get_or_init(|| last);
        Ok(())
    }
}

/// The epoch that a cluster node has last reported on one connection. The client passes it back, which saves the script
/// a slow `CLUSTER INFO`. It cannot be read once for each connection, because a node can be demoted and elected again
/// while the connection stays open.
#[derive(Debug, Default)]
pub(crate) struct ReportedEpoch {
    report: NodeEpoch,
    /// The [version](super::topology::router::Router::version) of the slot map that the report is valid for.
    map_version: usize,
}

impl ReportedEpoch {
    /// Returns the argument `epoch` of the scripts. With a new version of the slot map, the node may have
    /// received a slot, and a higher epoch with it: the script reads the epoch again.
    pub(crate) fn argument(&mut self, map_version: usize) -> String {
        if self.map_version != map_version {
            (self.report.at, self.map_version) = (0, map_version);
        }
        match self.report {
            NodeEpoch { at: 0, .. } => String::new(),
            NodeEpoch { epoch, at } => format!("{epoch} {at}"),
        }
    }

    /// Records a report. One from an earlier epoch is a late reply, and would make fences smaller, so it is ignored.
    pub(crate) fn note_report(&mut self, report: NodeEpoch) {
        if report.epoch >= self.report.epoch {
            self.report = report;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembers_the_last_report_for_one_slot_map() {
        let mut reported = ReportedEpoch::default();
        assert_eq!(reported.argument(1), "");
        for (epoch, at, argument) in [
            (0, 10, "0 10"), // a cluster without any election
            (0, 20, "0 20"),
            (3, 15, "3 15"), // the clock went back
            (0, 30, "3 15"), // a late reply
            (3, 40, "3 40"),
            (3, 5, "3 5"), // the clock went back again
        ] {
            reported.note_report(NodeEpoch { epoch, at });
            assert_eq!(reported.argument(1), argument);
        }
        assert_eq!(reported.argument(2), "");
    }
}
