//! Releasing a lock, in up to two steps:
//!
//! 1. [`QueueStore::unlock`] deletes the key if it holds exactly the token. That is all that an uncontended lock needs.
//! 2. If a waiter has marked the value, that comparison fails. [`QueueStore::release_by_script`] then runs
//!    `lua/release.lua`, which hands the lock over.
//!
//! The first step is skipped where it cannot do the job: if waiters are known, if `min_hold` keeps the key, for a
//! forced release, and for an abandoned token, which may still stand in the queue.

use contract::{Limit, Owned, Release, Standing, StoreError};
use transport::{Lane, Need};

use super::value::LockValue;
use super::{QueueStore, RELEASE, UNLOCK, group};
use crate::client::connection::Connection;
use crate::client::script::{Call, millis};
use crate::keys::{self, Keys};
use crate::reply::owned;
use crate::unanswered::release_after;

impl QueueStore {
    /// Releases a lock that no client waits for, with one command. Returns `None` if the release script has
    /// to decide.
    pub(super) async fn unlock(&self, release: &Release) -> Option<Result<Owned, StoreError>> {
        if release.standing != Standing::Uncontended || release.keep_until.is_some() {
            return None;
        }
        let key = release.key.as_str();
        let connection = match self.router.connection_for(key, Need::Upkeep).await {
            Ok(connection) => connection,
            Err(error) => return Some(Err(error)),
        };
        let deleted = match delete(&connection, release).await {
            Err(error) => {
                let again = async |connection: Connection| delete(&connection, release).await;
                Box::pin(self.router.resend(key, &connection, error, again)).await
            }
            deleted => deleted,
        };
        match deleted {
            // This is not a loss yet: the value may be ours, with a mark.
            Ok(Owned::No) => None,
            // Only after a delete that certainly did not run is the script's reply meaningful. Otherwise it could find
            // the key gone, and a successful release would be reported as a lost lock.
            Err(error) if !error.may_have_run() => None,
            deleted => Some(deleted),
        }
    }

    /// Runs the release script. `unanswered` is the connection on which the token's last acquire got no reply, if there
    /// is one: see [`release_after`].
    pub(super) async fn release_by_script(
        &self,
        unanswered: Option<Connection>,
        release: &Release,
    ) -> Result<Owned, StoreError> {
        let key = release.key.as_str();
        let script = if release.limit == Limit::ONE { &RELEASE } else { &group::RELEASE };
        let request = async |connection: Connection| {
            let keys = Keys::with_limit(&release.key, release.limit);
            let args = self.release_args(&connection, release);
            let call = Call { keys: &keys.all(), args: &args.each_ref().map(Vec::as_slice) };
            connection.read(&script.call(&connection, Lane::Release, call).await?.reply, owned)
        };
        let release_on = |connection| self.router.send(key, connection, request);
        release_after(unanswered, || self.router.connection_for(key, Need::Upkeep), release_on)
            .await
    }

    /// Returns the arguments of `lua/release.lua`, or of `lua/group/release.lua`.
    fn release_args(&self, connection: &Connection, release: &Release) -> [Vec<u8>; 6] {
        let value = LockValue::of(release.token).as_ref().to_vec();
        let keep_or_limit = match release.limit {
            Limit::ONE => release.keep().map_or_else(String::new, millis),
            limit => group::argument(limit),
        };
        let mode = match release.standing {
            Standing::Abandoned => "abandoned",
            Standing::Revoked => "revoked",
            _ => "",
        };
        let inbox = connection.inbox_name();
        let [epoch, floor] = self.fence_args(connection);
        [value, keep_or_limit.into(), mode.into(), inbox.into(), epoch.into(), floor.into()]
    }
}

/// Deletes the key, or the member of a group, if the token of the release holds the lock and no client waits.
async fn delete(connection: &Connection, release: &Release) -> Result<Owned, StoreError> {
    let key = release.key.as_str();
    let value = LockValue::of(release.token);
    if release.limit == Limit::ONE {
        let reply = connection.delete_if_equal(key, value.as_ref(), &UNLOCK).await?;
        return connection.read(&reply, owned);
    }
    let call = Call { keys: &[key, &keys::members(&release.key)], args: &[value.as_ref()] };
    let reply = Box::pin(group::UNLOCK.call(connection, Lane::Release, call)).await?.reply;
    connection.read(&reply, owned)
}
