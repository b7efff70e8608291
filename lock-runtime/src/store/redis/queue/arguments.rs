//! The arguments of the scripts.

use std::sync::Arc;

use super::QueueStore;
use super::word::Word;
use crate::store::redis::client::connection::Connection;
use crate::store::redis::client::script::millis;
use crate::store::redis::fences::Fences;
use crate::store::{Release, Standing};
use crate::sync::lock;

impl QueueStore {
    /// Returns the arguments of `lua/release.lua`.
    pub(super) fn release_args(&self, connection: &Connection, release: &Release) -> [Vec<u8>; 6] {
        let word = Word::of(release.token).as_ref().to_vec();
        let keep = release.keep().map_or_else(String::new, millis);
        let standing = match release.standing {
            Standing::Uncontended | Standing::Contended => "",
            Standing::Abandoned => "abandoned",
            Standing::Revoked => "revoked",
        };
        let [seen, epoch, floor] = self.fence_args(connection);
        [word, keep.into(), standing.into(), seen.into(), epoch.into(), floor.into()]
    }

    pub(super) fn fences(&self, connection: &Connection) -> Arc<std::sync::Mutex<Fences>> {
        let epoch = (!self.router.is_cluster()).then(|| connection.epoch());
        let new = || std::sync::Mutex::new(Fences::new(epoch, self.fence_floor));
        self.fences.of(connection, new)
    }

    pub(super) fn fence_args(&self, connection: &Connection) -> [String; 3] {
        lock(&self.fences(connection)).script_args(self.router.version())
    }
}
