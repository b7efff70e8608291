//! Renewing leases on one server, for both protocols. [`renew_all`] renews many leases in one round trip.

use contract::{Owned, Renewal, StoreError};
use redis::Value;
use transport::Need;

use super::client::connection::Connection;
use super::client::error::{ErrorReply as _, Reply, unexpected};
use super::client::replication::Written;
use super::client::script::{Call, Script, millis};
use super::reply::renewed;

/// The code of the script that renews leases.
#[allow(unreachable_pub, clippy::must_use_candidate, reason = "public for the model only")]
pub const RENEW: &str = include_str!("lua/renew.lua");
static SCRIPT: Script = Script::new(RENEW);

/// The result of one renewal on one server.
pub(super) type RenewReply = Result<Owned, StoreError>;

/// Returns what these renewals need of their connection. The most urgent lease decides.
pub(super) fn need(leases: &[Renewal]) -> Need {
    Need::Renewal {
        retry_after: leases.iter().map(|lease| lease.patience).min().unwrap_or_default(),
    }
}

/// Renews leases together, and returns the result of each. `content` is what a key holds while no client waits.
///
/// One script for all keys is cheapest, but it is right only if one server keeps them all. A sharding proxy sends a
/// script to the server of its first key, where the other locks seem lost. Such a proxy can pass for a single server,
/// so a lease that fails in a shared script is tried again in a script of its own, and only that result counts.
pub(super) async fn renew_all<C: AsRef<[u8]>>(
    connection: &Connection,
    leases: &[Renewal],
    content: fn(&Renewal) -> C,
) -> Result<Vec<RenewReply>, StoreError> {
    if leases.len() < 2 || !connection.is_unsharded() {
        return renew(connection, leases, content, 1).await;
    }
    let mut results = renew(connection, leases, content, leases.len()).await?;
    let needs_own_script = |result: &RenewReply| {
        result.as_ref().map_or_else(StoreError::is_rejection, |owned| *owned == Owned::No)
    };
    let repeated = results.iter_mut().zip(leases).filter(|(result, _)| needs_own_script(result));
    let (repeated, leases): (Vec<_>, Vec<_>) =
        repeated.map(|(result, lease)| (result, lease.clone())).unzip();
    if !leases.is_empty() {
        let again = renew(connection, &leases, content, 1).await;
        let again = again.unwrap_or_else(|error| vec![Err(error); leases.len()]);
        if again.iter().any(is_renewed) {
            // The shared script was wrong, so this is a proxy. Share no more scripts on this connection.
            connection.note_sharded();
        }
        repeated.into_iter().zip(again).for_each(|(result, again)| *result = again);
    }
    Ok(results)
}

/// Renews leases with one request, `per_script` in each script.
async fn renew<C: AsRef<[u8]>>(
    connection: &Connection,
    leases: &[Renewal],
    content: fn(&Renewal) -> C,
    per_script: usize,
) -> Result<Vec<RenewReply>, StoreError> {
    let keys: Vec<_> = leases.iter().map(|lease| lease.key.as_str()).collect();
    let contents: Vec<_> = leases.iter().map(content).collect();
    let ttls: Vec<_> = leases.iter().map(|lease| millis(lease.ttl)).collect();
    let args: Vec<_> =
        contents.iter().zip(&ttls).flat_map(|(c, ttl)| [c.as_ref(), ttl.as_bytes()]).collect();
    let calls = keys.chunks(per_script).zip(args.chunks(2 * per_script));
    let calls: Vec<_> = calls.map(|(keys, args)| Call { keys, args }).collect();
    send(connection, &SCRIPT, &calls, per_script).await
}

/// Sends calls of a script that renews `per_script` leases, and returns the result for each lease.
pub(super) async fn send(
    connection: &Connection,
    script: &Script,
    calls: &[Call<'_>],
    per_script: usize,
) -> Result<Vec<RenewReply>, StoreError> {
    let Written { reply, acknowledgement, .. } = script.renew(connection, calls).await?;
    let mut results: Vec<_> =
        reply.into_iter().flat_map(|reply| results_of(connection, reply, per_script)).collect();
    // A renewal that the replicas have not acknowledged could be lost in a failover, so it must not extend the holder's
    // deadline. A loss needs no acknowledgement.
    if results.iter().any(is_renewed)
        && let Err(error) = connection.acknowledged(acknowledgement).await.check()
    {
        for result in results.iter_mut().filter(|result| is_renewed(result)) {
            *result = Err(error.clone());
        }
    }
    Ok(results)
}

fn is_renewed(result: &RenewReply) -> bool {
    matches!(result, Ok(Owned::Yes | Owned::Contended))
}

/// Splits the reply of one script into the results of its leases. An error of the script counts for each of them.
fn results_of(connection: &Connection, reply: Reply, leases: usize) -> Vec<RenewReply> {
    let split = |reply: &Value| match reply {
        Value::Array(replies) if replies.len() == leases => {
            Ok(replies.iter().map(renewed).collect())
        }
        other => Err(unexpected(other)),
    };
    let results = reply.and_then(|reply| connection.read(&reply, split));
    results.unwrap_or_else(|error| vec![Err(error); leases])
}
