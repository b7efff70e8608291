//! The arguments of the scripts.

use std::sync::Mutex;

use super::word::Word;
use super::{QueueStore, group};
use crate::backend::redis::client::connection::Connection;
use crate::backend::redis::client::script::millis;
use crate::backend::redis::reply::NodeEpoch;
use crate::store::{Limit, Release, Standing};
use crate::sync::lock;

impl QueueStore {
    /// Returns the arguments of `lua/release.lua`, or of `lua/group/release.lua`.
    pub(super) fn release_args(&self, connection: &Connection, release: &Release) -> [Vec<u8>; 6] {
        let word = Word::of(release.token).as_ref().to_vec();
        let terms = match release.limit {
            Limit::ONE => release.keep().map_or_else(String::new, millis),
            limit => group::argument(limit),
        };
        let standing = match release.standing {
            Standing::Uncontended | Standing::Contended => "",
            Standing::Abandoned => "abandoned",
            Standing::Revoked => "revoked",
        };
        let (inbox, [epoch, floor]) = (connection.inbox_name(), self.fence_args(connection));
        [word, terms.into(), standing.into(), inbox.into(), epoch.into(), floor.into()]
    }

    /// Returns the arguments `epoch` and `floor` of the scripts.
    pub(super) fn fence_args(&self, connection: &Connection) -> [String; 2] {
        let epoch = if self.router.is_cluster() {
            lock(&self.epochs.of(connection, Mutex::default)).argument(self.router.version())
        } else {
            connection.epoch().to_string()
        };
        [epoch, self.floor.get().to_string()]
    }

    /// Records the epoch that a cluster node has reported.
    pub(super) fn record_epoch(&self, connection: &Connection, report: NodeEpoch) {
        lock(&self.epochs.of(connection, Mutex::default)).record(report);
    }
}
