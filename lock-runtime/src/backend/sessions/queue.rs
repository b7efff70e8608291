//! Waiting in the queue of a lock, where each client watches requests ahead of its own.

use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use crate::clock::now;
use crate::jitter::Jitter;
use crate::store::{Claim, StoreError, retry};

/// How long a waiter relies on its watch before it polls.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

/// A request in the queue of a lock.
pub(in crate::backend) trait Queued: Sync {
    /// What names the requests that keep this one waiting.
    type Ahead: Send;

    fn rank(&self) -> impl Future<Output = Result<Rank<Self::Ahead>, StoreError>> + Send;

    /// Waits until the rank may have changed.
    fn watch(&self, ahead: Self::Ahead) -> impl Future<Output = Result<(), StoreError>> + Send;
}

/// The place of a request in the queue.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::backend) enum Rank<A> {
    /// It holds the lock.
    Admitted,
    /// It waits for these.
    Behind(A),
    /// It was deleted, or its session has ended.
    Gone,
}

/// Waits until a request, whose rank was polled at `sent`, is admitted or gone, or has no time left. Returns its last
/// rank, and when the poll for that was sent.
pub(in crate::backend) async fn wait<Q: Queued>(
    place: &Q,
    claim: &Claim,
    store: &str,
    (mut sent, mut rank): (Instant, Result<Rank<Q::Ahead>, StoreError>),
) -> Result<(Instant, Rank<Q::Ahead>), StoreError> {
    loop {
        match rank {
            Ok(Rank::Behind(ahead)) if has_time(claim) => {
                claim.note_reply();
                let poll_at = now() + POLL_INTERVAL + Jitter::random().up_to(POLL_INTERVAL / 4);
                let until = claim.wait_until.map_or(poll_at, |until| until.min(poll_at));
                if let Ok(Err(_)) = timeout_at(until.into(), place.watch(ahead)).await {
                    retry::delay().await;
                }
            }
            Ok(rank) => return Ok((sent, rank)),
            Err(error) if claim.outlasts_failure(&error).await => {
                tracing::debug!(store, %error, "waiting is interrupted");
            }
            Err(error) => return Err(error),
        }
        sent = now();
        rank = place.rank().await;
    }
}

/// Whether a claim has time left to wait.
pub(in crate::backend) fn has_time(claim: &Claim) -> bool {
    claim.wait_until.is_none_or(|until| now() < until)
}
