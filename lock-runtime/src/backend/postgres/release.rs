//! Releasing a lock.

use std::time::Duration;

use tokio::time::sleep;

use super::call::Call;
use super::connection::Connection;
use super::error::Failure;
use super::statement::{read, read_keeper, unexpected};
use crate::backend::remote::sender::Lane;
use crate::store::{Limit, Owned, Release, Standing, StoreError};

/// The longest delay of a release that waits for a rollback.
const LONGEST_ROLLBACK: Duration = Duration::from_millis(64);

/// Releases a lock. A body that returns early drops its transaction, and the rollback may arrive after the
/// release, so the release is repeated for a moment.
pub(super) async fn release_on(
    connection: &Connection,
    release: &Release,
) -> Result<Owned, StoreError> {
    if release.limit != Limit::ONE && !connection.has_current_schema().await? {
        return Ok(Owned::No);
    }
    // The replies of a batch go by token, and the holder may release the same one.
    let may_share = release.standing != Standing::Revoked;
    let mut delay = Duration::from_millis(1);
    loop {
        let row =
            match connection.call(Lane::Release, may_share, Call::Release(release.clone())).await {
                Err(Failure::InvalidKey(_)) => return Ok(Owned::No),
                sent => sent?.reply,
            };
        match read(&row, "outcome")? {
            "held" => return Ok(Owned::Yes),
            "lost" => return Ok(Owned::No),
            "kept" if delay < LONGEST_ROLLBACK => sleep(delay).await,
            "kept" => {
                let keeper = read_keeper(&row)?;
                let what = format!(
                    "{keeper} keeps the lock; end a transaction that relies on the lease first"
                );
                return Err(StoreError::not_executed(what));
            }
            "locked" => return Err(Failure::Conflict.into()),
            outcome => return Err(unexpected(outcome)),
        }
        delay *= 2;
    }
}
