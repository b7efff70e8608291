//! The renewal and the release of leases on one server, for both protocols.

use std::future::Future;
use std::time::Duration;

use redis::Value;
use tokio::time::timeout;

use super::client::connection::Connection;
use super::client::error::{ErrorReply as _, Reply, unexpected};
use super::client::replication::Written;
use super::client::script::{Call, Script, millis};
use super::reply::renewed;
use crate::store::{Owned, Renewal, StoreError};

/// The code of the script that renews leases.
#[allow(unreachable_pub, clippy::must_use_candidate, reason = "public for the model only")]
pub const RENEW: &str = include_str!("lua/renew.lua");
static SCRIPT: Script = Script::new(RENEW);

/// The result of one renewal on one server.
pub(super) type RenewReply = Result<Owned, StoreError>;

/// How long these renewals may take before the connection becomes suspect.
pub(super) fn patience(leases: &[Renewal]) -> Duration {
    leases.iter().map(|lease| lease.patience).min().unwrap_or(Duration::MAX)
}

/// Renews leases together, and returns the result of each. `content` is what the keys hold while no client waits.
///
/// They share a script only on a server without shards: a proxy sends a script to the server of its first key, and
/// may not go by slots. A proxy can also pass for such a server, so only a script of its own proves a lease lost.
pub(super) async fn renew_all<C: AsRef<[u8]>>(
    connection: &Connection,
    leases: &[Renewal],
    content: fn(&Renewal) -> C,
) -> Result<Vec<RenewReply>, StoreError> {
    if leases.len() < 2 || !connection.is_unsharded() {
        return renew(connection, leases, content, 1).await;
    }
    let mut results = renew(connection, leases, content, leases.len()).await?;
    let is_doubtful = |result: &RenewReply| {
        result.as_ref().map_or_else(StoreError::is_rejection, |owned| *owned == Owned::No)
    };
    let doubtful = results.iter_mut().zip(leases).filter(|(result, _)| is_doubtful(result));
    let (doubtful, leases): (Vec<_>, Vec<_>) =
        doubtful.map(|(result, lease)| (result, lease.clone())).unzip();
    if !leases.is_empty() {
        let again = renew(connection, &leases, content, 1).await;
        let again = again.unwrap_or_else(|error| vec![Err(error); leases.len()]);
        if again.iter().any(is_renewed) {
            connection.note_sharded();
        }
        doubtful.into_iter().zip(again).for_each(|(result, again)| *result = again);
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
    send(connection, &SCRIPT, &calls, per_script, patience(leases)).await
}

/// Sends calls of a script that renews `per_script` leases, and returns the result for each lease.
pub(super) async fn send(
    connection: &Connection,
    script: &Script,
    calls: &[Call<'_>],
    per_script: usize,
    patience: Duration,
) -> Result<Vec<RenewReply>, StoreError> {
    let Written { reply, acknowledgement, .. } =
        script.write_timed(connection, calls, patience).await?;
    let mut results: Vec<_> =
        reply.into_iter().flat_map(|reply| results_of(reply, per_script)).collect();
    // A loss needs no acknowledgement.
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

/// The results of the renewals in one script.
fn results_of(reply: Reply, leases: usize) -> Vec<RenewReply> {
    match reply {
        Ok(Value::Array(replies)) if replies.len() == leases => {
            replies.iter().map(renewed).collect()
        }
        Ok(other) => vec![Err(unexpected(&other)); leases],
        Err(error) => vec![Err(error); leases],
    }
}

/// Releases a lock on `carrier`, the connection that carried its acquire, or else on another one.
/// On the same connection, the release is executed after the acquire, even if both are late. On
/// another one, it may overtake the acquire, but if the carrier does not reply, only this and the
/// lock's own expiry are left.
pub(super) async fn release_after<C, R>(
    carrier: Option<Connection>,
    connection: impl Fn() -> C,
    release: impl Fn(Connection) -> R,
) -> Result<Owned, StoreError>
where
    C: Future<Output = Result<Connection, StoreError>>,
    R: Future<Output = Result<Owned, StoreError>>,
{
    let elsewhere = async { release(connection().await?).await };
    let Some(carrier) = carrier.filter(Connection::is_usable) else { return elsewhere.await };
    if carrier.is_healthy() {
        let released = release(carrier).await;
        return if released.is_ok() { released } else { elsewhere.await };
    }
    // A silent carrier gets the time to send the release, but no reply is expected.
    let behind_acquire = timeout(carrier.timeout() / 4, release(carrier));
    match tokio::join!(behind_acquire, elsewhere) {
        (Ok(Ok(Owned::Yes)), _) => Ok(Owned::Yes),
        (_, released) => released,
    }
}
