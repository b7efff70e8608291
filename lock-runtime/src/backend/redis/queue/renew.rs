//! Renewing the leases of plain holders, and of the members of groups.

use futures_util::future::{join_all, try_join};

use super::word::Word;
use super::{QueueStore, group};
use crate::backend::redis::client::connection::Connection;
use crate::backend::redis::leases::{self, RenewReply};
use crate::store::{Limit, Renewal, Report, StoreError};

impl QueueStore {
    /// Renews the leases of one server together, and each lease that a cluster redirects on its own.
    pub(super) async fn renew_all(
        &self,
        leases: &[Renewal],
        report: &Report<'_>,
    ) -> Result<(), StoreError> {
        let Some(first) = leases.first() else { return Ok(()) };
        let connection =
            &self.router.connection_within(first.key.as_str(), leases::patience(leases)).await?;
        let replies = renew(connection, leases).await?;
        let mut redirected = Vec::new();
        for (index, (reply, lease)) in replies.into_iter().zip(leases).enumerate() {
            match reply {
                Ok(owned) => report(index, Ok(owned)),
                Err(error) => redirected.push(async move {
                    let again = |connection| async move {
                        let lease = std::slice::from_ref(lease);
                        let replies = renew(&connection, lease).await?;
                        replies.into_iter().next().unwrap_or_else(|| Err(StoreError::no_reply()))
                    };
                    let resent = self.router.resend(lease.key.as_str(), connection, error, again);
                    report(index, resent.await);
                }),
            }
        }
        join_all(redirected).await;
        Ok(())
    }
}

/// Renews leases on one connection, and returns the result of each.
async fn renew(connection: &Connection, leases: &[Renewal]) -> Result<Vec<RenewReply>, StoreError> {
    let is_plain = |lease: &Renewal| lease.limit == Limit::ONE;
    let word = |lease: &Renewal| Word::of(lease.token);
    if leases.iter().all(is_plain) {
        return leases::renew_all(connection, leases, word).await;
    }
    let (plain, members): (Vec<_>, Vec<_>) = leases.iter().cloned().partition(is_plain);
    let members = group::renew(connection, &members);
    if plain.is_empty() {
        return members.await;
    }
    let (plain, members) = try_join(leases::renew_all(connection, &plain, word), members).await?;
    let (mut plain, mut members) = (plain.into_iter(), members.into_iter());
    let result = |lease| if is_plain(lease) { plain.next() } else { members.next() };
    Ok(leases.iter().map_while(result).collect())
}
