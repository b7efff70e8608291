//! Releasing a lock: with one compare-and-delete, or by a script that hands it over.

use super::word::Word;
use super::{QueueStore, RELEASE, UNLOCK, group};
use crate::backend::redis::client::connection::Connection;
use crate::backend::redis::client::script::Call;
use crate::backend::redis::keys::{self, Keys};
use crate::backend::redis::leases::release_after;
use crate::backend::redis::reply::owned;
use crate::backend::remote::sender::Lane;
use crate::store::{Limit, Owned, Release, Standing, StoreError};

impl QueueStore {
    /// Releases a lock that no client waits for, with one command. Returns `None` if the release script has
    /// to decide.
    pub(super) async fn unlock(&self, release: &Release) -> Option<Result<Owned, StoreError>> {
        if release.standing != Standing::Uncontended || release.keep_until.is_some() {
            return None;
        }
        let key = release.key.as_str();
        let connection = match self.router.connection(key).await {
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
            Ok(Owned::No) => None,
            Err(error) if !error.may_have_run() => None,
            deleted => Some(deleted),
        }
    }

    /// Releases a lock after the last request of its acquire, which may still be on its way on `carrier`.
    pub(super) async fn release_by_script(
        &self,
        carrier: Option<Connection>,
        release: &Release,
    ) -> Result<Owned, StoreError> {
        let key = release.key.as_str();
        let script = if release.limit == Limit::ONE { &RELEASE } else { &group::RELEASE };
        let hands_over = release.standing == Standing::Contended && carrier.is_none();
        let lane = if hands_over { Lane::HandOver } else { Lane::Release };
        let request = async |connection: Connection| {
            let keys = Keys::with_limit(&release.key, release.limit);
            let args = self.release_args(&connection, release);
            let call = Call { keys: &keys.all(), args: &args.each_ref().map(Vec::as_slice) };
            owned(&script.call(&connection, lane, call).await?.reply)
        };
        let release_on = |connection| self.router.send(key, connection, request);
        let released = release_after(carrier, || self.router.connection(key), release_on).await;
        if hands_over {
            // The next holder may be in this process, and all waiters depend on it. It runs before this caller does.
            tokio::task::yield_now().await;
        }
        released
    }
}

/// Deletes the key, or the member of a group, if the token of the release holds the lock and no client waits.
async fn delete(connection: &Connection, release: &Release) -> Result<Owned, StoreError> {
    let (key, word) = (release.key.as_str(), Word::of(release.token));
    if release.limit == Limit::ONE {
        return owned(&connection.delete_if_equal(key, word.as_ref(), &UNLOCK).await?);
    }
    let call = Call { keys: &[key, &keys::members(&release.key)], args: &[word.as_ref()] };
    owned(&Box::pin(group::UNLOCK.call(connection, Lane::Release, call)).await?.reply)
}
