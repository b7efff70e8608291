//! How a claim waits in the queue of its lock.
//!
//! The servers do not hand a lock over; they only report that an entry was deleted. So a waiter takes two steps in
//! turn: it *polls* its position, and it *watches* the entries that block it. Only a poll can show that the waiter
//! holds the lock. A watch that ends too early or fails therefore does no harm, and just leads to the next poll.

use std::time::{Duration, Instant};

use contract::internal::{ClaimExt as _, Jitter, StoreErrorExt as _, now, retry};
use contract::{Claim, StoreError};
use tokio::time::timeout_at;

/// How long a waiter relies on its watch before it polls anyway, in case an event was lost. Jitter adds up to a
/// quarter, so that waiters that arrived together do not poll together.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

/// An entry that exists in the queue of a lock.
pub trait QueuedEntry: Sync {
    /// What the backend needs to watch the entries that block this one.
    type Ahead: Send;

    /// Asks the server for the position of the entry.
    fn poll(&self) -> impl Future<Output = Result<Position<Self::Ahead>, StoreError>> + Send;

    /// Waits until the entry may have been admitted. Deletions since the poll that returned `ahead` count too.
    fn watch(&self, ahead: Self::Ahead) -> impl Future<Output = Result<(), StoreError>> + Send;
}

/// Where an entry stands in the queue.
#[derive(Debug, PartialEq, Eq)]
pub enum Position<A> {
    /// It holds the lock.
    Admitted,
    /// It waits for these entries.
    Behind(A),
    /// It was deleted, or its session has ended.
    Gone,
}

/// Waits until an entry is admitted or gone, or its claim has no time left.
///
/// The last argument is the position that came with the creation of the entry, and when that request was sent. Returns
/// the same for the last poll.
pub async fn wait<Q: QueuedEntry>(
    entry: &Q,
    claim: &Claim,
    store: &str,
    (mut sent, mut position): (Instant, Result<Position<Q::Ahead>, StoreError>),
) -> Result<(Instant, Position<Q::Ahead>), StoreError> {
    loop {
        match position {
            Ok(Position::Behind(ahead)) if has_time(claim) => {
                claim.note_reply();
                let poll_at = now() + POLL_INTERVAL + Jitter::random().up_to(POLL_INTERVAL / 4);
                let until = claim.wait_until.map_or(poll_at, |until| until.min(poll_at));
                if let Ok(Err(error)) = timeout_at(until.into(), entry.watch(ahead)).await {
                    tracing::debug!(store, %error, "waiting is interrupted");
                    // If watches keep failing while polls succeed, the loop would spin without this delay.
                    retry::delay().await;
                }
            }
            Ok(position) => return Ok((sent, position)),
            Err(error) if outlasts_failed_poll(claim, &error).await => {
                tracing::debug!(store, %error, "waiting is interrupted");
            }
            Err(error) => return Err(error),
        }
        sent = now();
        position = entry.poll().await;
    }
}

/// Returns whether a waiter polls again after an error, and waits for the delay first if so.
///
/// Here, a refusal counts as an outage like any other. The server has accepted this claim before, so the likely cause
/// is a change of passwords: etcd drops the old login at once, and the application may need a moment to provide the
/// new one. The waiter keeps its position meanwhile, within the usual limit for outages.
async fn outlasts_failed_poll(claim: &Claim, error: &StoreError) -> bool {
    claim.outlasts_failure(&error.clone().with_variant(StoreError::NotExecuted)).await
}

/// Whether a claim has time left to wait.
pub fn has_time(claim: &Claim) -> bool {
    claim.wait_until.is_none_or(|until| now() < until)
}

#[cfg(test)]
mod tests {
    use contract::Token;
    use contract::internal::patience::{self, Caller, Patience};

    use super::*;

    const MAX_OUTAGE: Duration = Duration::from_secs(5);

    /// An entry that holds the lock, but whose polls are refused until an instant.
    struct RefusedUntil(Instant);

    impl QueuedEntry for RefusedUntil {
        type Ahead = ();

        async fn poll(&self) -> Result<Position<()>, StoreError> {
            if now() < self.0 {
                return Err(StoreError::refused("wrong password"));
            }
            Ok(Position::Admitted)
        }

        async fn watch(&self, (): ()) -> Result<(), StoreError> {
            Ok(())
        }
    }

    async fn wait_through_refusals(length: Duration) -> Result<Position<()>, StoreError> {
        let ttl = Duration::from_secs(30);
        let claim = Claim::new("k".into(), Token::random().unwrap(), ttl, None);
        let first = (now(), Ok(Position::Behind(())));
        let caller = Caller::Call { timeout: MAX_OUTAGE / 5, wait_until: None };
        let entry = RefusedUntil(now() + length);
        let waited = wait(&entry, &claim, "test", first);
        Ok(patience::scope(Patience::new(caller, now()), waited).await?.1)
    }

    #[tokio::test(start_paused = true)]
    async fn keeps_the_position_through_a_short_refusal_only() {
        assert_eq!(wait_through_refusals(MAX_OUTAGE / 2).await.unwrap(), Position::Admitted);
        assert!(wait_through_refusals(MAX_OUTAGE * 2).await.unwrap_err().is_refused());
    }
}
