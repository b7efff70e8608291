//! Renewing leases. The manager passes those of one server together, and they travel in one round trip. Plain holders
//! and members of groups need different scripts.

use contract::internal::StoreErrorExt as _;
use contract::{Limit, Renewal, Report, StoreError};
use futures_util::future::{join_all, try_join};

use super::group;
use super::value::LockValue;
use crate::client::connection::Connection;
use crate::leases::{self, RenewReply};
use crate::topology::router::Router;

/// Renews the leases of one server, and reports the result of each. If it returns an error, it has reported none.
pub(super) async fn renew_all(
    router: &Router,
    leases: &[Renewal],
    report: &Report<'_>,
) -> Result<(), StoreError> {
    let Some(first) = leases.first() else { return Ok(()) };
    let connection = &router.connection_for(first.key.as_str(), leases::need(leases)).await?;
    let replies = renew(connection, leases).await?;
    let mut redirected = Vec::new();
    for (index, (reply, lease)) in replies.into_iter().zip(leases).enumerate() {
        match reply {
            Ok(owned) => report(index, Ok(owned)),
            // The slot of this one lease may have moved. `resend` follows a redirection, and returns any other error.
            // These retries run together, so that a slow node does not use up the time of the other leases.
            Err(error) => redirected.push(async move {
                let again = |connection| async move {
                    let lease = std::slice::from_ref(lease);
                    let replies = renew(&connection, lease).await?;
                    replies.into_iter().next().unwrap_or_else(|| Err(StoreError::no_reply()))
                };
                let resent = router.resend(lease.key.as_str(), connection, error, again);
                report(index, resent.await);
            }),
        }
    }
    join_all(redirected).await;
    Ok(())
}

/// Renews leases on one connection, and returns the result of each.
async fn renew(connection: &Connection, leases: &[Renewal]) -> Result<Vec<RenewReply>, StoreError> {
    let is_plain = |lease: &Renewal| lease.limit == Limit::ONE;
    let value = |lease: &Renewal| LockValue::of(lease.token);
    if leases.iter().all(is_plain) {
        return leases::renew_all(connection, leases, value).await;
    }
    let (plain, members): (Vec<_>, Vec<_>) = leases.iter().cloned().partition(is_plain);
    let members = group::renew(connection, &members);
    if plain.is_empty() {
        return members.await;
    }
    let (plain, members) = try_join(leases::renew_all(connection, &plain, value), members).await?;
    // Put the results back into the order of `leases`.
    let mut plain = plain.into_iter();
    let mut members = members.into_iter();
    let result = |lease| if is_plain(lease) { plain.next() } else { members.next() };
    Ok(leases.iter().map_while(result).collect())
}
