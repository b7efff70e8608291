//! Taking a lock: a request, and then polls from a place in the queue until the lock is handed over.

use std::time::{Duration, Instant};

use tokio::time::{sleep_until, timeout_at};
use tokio_postgres::Row;

use super::call::{Acquire, Call};
use super::connector::Connector;
use super::error::Failure;
use super::listener::Listener;
use super::statement::{duration, read, read_fence, read_keeper, unexpected};
use super::unanswered::Unanswered;
use crate::backend::remote::pool::Pool;
use crate::backend::remote::sender::{Lane, Sent};
use crate::backend::waiter::{Message, Queued, WaitTerms, Waiter};
use crate::fence::Fence;
use crate::jitter::Jitter;
use crate::store::{Acquired, Claim, Limit, StoreError};

/// The poll interval of the first waiter while notifications do not arrive.
const WITHOUT_NOTIFICATIONS: Duration = Duration::from_millis(100);

/// Takes a lock, or waits for it as long as the claim allows.
pub(super) async fn take(
    pool: &Pool<Connector>,
    listener: &Listener,
    unanswered: &Unanswered,
    claim: &Claim,
) -> Result<Acquired, StoreError> {
    let Claim { token, ttl, wait_until, fenced: is_fenced, limit, .. } = *claim;
    let fence_above = is_fenced.then_some(Fence::new(0));
    let terms = WaitTerms { ttl, fence_above, wait_until, trusts_messages: false };
    let mut waiter = Waiter::new(terms, Instant::now(), Jitter::new(token.seed()));
    let mut subscription = None;
    loop {
        let interval = waiter.may_queue(Instant::now()).then(|| match &subscription {
            Some(_) if !listener.is_listening() => WITHOUT_NOTIFICATIONS,
            _ => waiter.poll_interval(),
        });
        let (key, inbox) = (claim.key.clone(), listener.channel());
        let acquire = Acquire { key, token, ttl, is_fenced, limit, interval, inbox };
        let Sent { at: sent, reply } = match request(pool, unanswered, claim, acquire).await {
            Ok(reply) => reply,
            // The place in the queue belongs to the token.
            Err(error) if claim.outlasts_failure(&error).await => {
                unanswered.note_repetition(token);
                continue;
            }
            Err(error) => return Err(error),
        };
        match read(&reply, "outcome")? {
            "granted" => {
                return Ok(Acquired::Granted {
                    sent,
                    fence: read_fence(&reply)?,
                    contended: false,
                });
            }
            "queued" => claim.note_reply(),
            "locked" if waiter.may_queue(Instant::now()) => continue,
            // The group may have room.
            "locked" if limit != Limit::ONE && !claim.has_waited() => {
                return Err(Failure::Conflict.into());
            }
            outcome @ ("busy" | "locked") => {
                let is_still_queued = outcome == "locked" && claim.has_waited();
                unanswered.end_without_release(claim, is_still_queued);
                return read_busy(&reply, claim);
            }
            outcome => return Err(unexpected(outcome)),
        }
        waiter.queued(sent, read_queued(&reply)?, Instant::now());
        drop(reply); // it keeps the buffer of its whole batch
        let subscription = if let Some(subscription) = &subscription {
            subscription
        } else {
            // A notification may have been missed before this, so the next poll follows at once.
            let subscribed = listener.subscribe(token, waiter.poll_at()).await;
            waiter.receive(Message::Free(Duration::ZERO), Instant::now());
            subscription.insert(subscribed)
        };
        let notified = timeout_at(waiter.poll_at().into(), subscription.notified()).await;
        if let Ok(message) = notified {
            waiter.receive(message, Instant::now());
            // A timer would round up to the next millisecond.
            if waiter.poll_at() > Instant::now() {
                sleep_until(waiter.poll_at().into()).await;
            }
        }
    }
}

/// Requests the lock once.
async fn request(
    pool: &Pool<Connector>,
    unanswered: &Unanswered,
    claim: &Claim,
    acquire: Acquire,
) -> Result<Sent<Row>, StoreError> {
    let connection = pool.connection().await?;
    if claim.limit != Limit::ONE {
        connection.require_current_schema().await?;
    }
    let in_flight = unanswered.track(claim, &connection);
    let reply =
        connection.call(Lane::Acquire(&claim.send_count), true, Call::Acquire(acquire)).await;
    if let Err(Failure::InvalidKey(reason)) = &reply {
        claim.reject_key(reason.clone());
    }
    let reply = reply.map_err(StoreError::from);
    if !reply.as_ref().is_err_and(StoreError::may_have_run) {
        in_flight.replied();
    }
    reply
}

fn read_queued(row: &Row) -> Result<Queued, StoreError> {
    Ok(Queued {
        poll_in: duration(read(row, "poll_in_ms")?),
        free_in: read::<Option<_>>(row, "free_in_ms")?.map(duration),
        position: read::<i64>(row, "seat")?.unsigned_abs(),
    })
}

fn read_busy(row: &Row, claim: &Claim) -> Result<Acquired, StoreError> {
    let holder: Option<Box<str>> = read(row, "holder")?;
    let expires_in = read::<Option<_>>(row, "free_in_ms")?.map(duration);
    if holder.is_some() && expires_in.is_none() {
        claim.note_keeper(read_keeper(row)?);
    }
    Ok(Acquired::Busy { holder, expires_in })
}
