//! Taking a lock: with one `SET NX` if it is free, and otherwise from the queue.

use std::time::{Duration, Instant};

use redis::{Cmd, Value};
use tokio::time::sleep_until;

use super::word::Word;
use super::{ACQUIRE, QueueStore, group};
use crate::backend::redis::client::connection::Connection;
use crate::backend::redis::client::error::unexpected;
use crate::backend::redis::client::replication::Written;
use crate::backend::redis::client::script::{Call, Script, millis};
use crate::backend::redis::keys::Keys;
use crate::backend::redis::reply::Acquisition;
use crate::backend::remote::sender::{Lane, Sent};
use crate::backend::waiter::{Message, WaitTerms, Waiter};
use crate::fence::Fence;
use crate::jitter::Jitter;
use crate::store::{Acquired, Claim, Limit, StoreError};

/// The position of a waiter that could not join the queue.
const NO_POSITION: u64 = 0;

/// The reply to a poll.
struct Polled {
    /// An instant before the request was sent.
    sent: Instant,
    reply: Acquisition,
    connection: Connection,
}

/// What a waiter has learned between two polls.
enum HandOver {
    /// Nothing.
    None,
    /// The lock was handed over, as the next poll has to confirm.
    Announced,
    /// The lock was handed over.
    Proved { sent: Instant, fence: Fence },
}

impl QueueStore {
    /// Takes the lock, without a fence, if it is free; `None` if it is busy.
    pub(super) async fn take_free(&self, claim: &Claim) -> Result<Option<Acquired>, StoreError> {
        let key = claim.key.as_str();
        let connection = self.router.connection(key).await?;
        let Sent { at: sent, reply: is_granted } = match self.request_free(&connection, claim).await
        {
            Ok(sent) => sent,
            Err(error) => {
                let request = async |connection| self.request_free(&connection, claim).await;
                Box::pin(self.router.resend(key, &connection, error, request)).await?
            }
        };
        if !is_granted {
            self.contention.note(key);
        }
        Ok(is_granted.then_some(Acquired::Granted { sent, fence: None, contended: false }))
    }

    /// Sends one request for the lock if it is free. A grant counts once it is acknowledged.
    async fn request_free(
        &self,
        connection: &Connection,
        claim: &Claim,
    ) -> Result<Sent<bool>, StoreError> {
        let in_flight = self.pending.in_flight(claim.token, connection);
        let mut command = Cmd::with_capacity(6, 160);
        command.arg("SET").arg(claim.key.as_str()).arg(Word::of(claim.token).as_ref());
        command.arg("NX").arg("PX").arg(millis(claim.ttl));
        let lane = Lane::Acquire(&claim.send_count);
        let reply = if connection.is_replicated() {
            Box::pin(async {
                acknowledged(connection, connection.write(lane, command).await?).await
            })
            .await
        } else {
            connection.request(lane, command).await
        };
        if !reply.as_ref().is_err_and(StoreError::may_have_run) {
            in_flight.replied();
        }
        let Sent { at, reply } = reply?;
        match reply {
            Value::Okay => Ok(Sent { at, reply: true }),
            Value::Nil => Ok(Sent { at, reply: false }),
            other => Err(unexpected(&other)),
        }
    }

    /// Sends requests until the lock is granted or the wait is over.
    pub(super) async fn take_or_queue(&self, claim: &Claim) -> Result<Acquired, StoreError> {
        let Claim { ttl, wait_until, fenced, .. } = *claim;
        if fenced && !self.floor.is_known() && !self.router.is_cluster() {
            let connection = self.router.connection(claim.key.as_str()).await?;
            Box::pin(self.floor.read(&connection)).await?;
        }
        // A member may be handed a plain word, which its next request turns into a group.
        let is_plain = claim.limit == Limit::ONE;
        let trusts_messages = self.trusts_messages && is_plain;
        let fence_above = fenced.then(|| Fence::new(self.floor.get()));
        let terms = WaitTerms { ttl, fence_above, wait_until, trusts_messages };
        let mut waiter = Waiter::new(terms, Instant::now(), Jitter::new(claim.token.seed()));
        let mut expects_grant = fenced || !is_plain;
        loop {
            let Polled { sent, reply, connection } =
                self.poll(claim, &waiter, expects_grant).await?;
            if !matches!(reply, Acquisition::Granted { contended: false, .. }) {
                self.contention.note(claim.key.as_str());
            }
            let queued = match reply {
                Acquisition::Granted { fence, contended, .. } => {
                    // The release of a waiter also removes what is left of the queue.
                    let contended = contended || claim.has_waited();
                    return Ok(Acquired::Granted { sent, fence: Some(fence), contended });
                }
                Acquisition::Busy { holder, free_in } => {
                    return Ok(Acquired::Busy { holder, expires_in: free_in });
                }
                Acquisition::NotALock { kind } => return Ok(Acquired::NotALock { kind }),
                Acquisition::Queued(queued) => queued,
            };
            if queued.position == NO_POSITION && !claim.has_waited() {
                tracing::warn!(
                    key = %claim.key.logged(),
                    "the waiter polls, and may be overtaken, because a key of the lock's queue \
                     (`{{key}}:queue` or `{{key}}:waiting`) is used for something else"
                );
            }
            claim.note_reply();
            waiter.queued(sent, queued, Instant::now());
            expects_grant = match self.wait_for_hand_over(claim, &mut waiter, &connection).await {
                HandOver::Proved { sent, fence } => {
                    // Other clients probably still wait.
                    return Ok(Acquired::Granted { sent, fence: Some(fence), contended: true });
                }
                HandOver::Announced => true,
                HandOver::None => false,
            };
        }
    }

    /// Polls, and polls again after a failure: the position in the queue belongs to the token.
    async fn poll(
        &self,
        claim: &Claim,
        waiter: &Waiter,
        expects_grant: bool,
    ) -> Result<Polled, StoreError> {
        let mut failures = 0;
        loop {
            // On the same connection, a request without a reply cannot arrive after this one, and the inbox
            // stays. So a silent connection gets a second chance.
            let is_kept =
                |carrier: &Connection| carrier.is_healthy() || failures < 2 && carrier.is_usable();
            let carrier = self.pending.carrier(claim.token).filter(is_kept);
            match self.poll_once(carrier, claim, waiter, expects_grant).await {
                Err(error) if claim.outlasts_failure(&error).await => {
                    failures += 1;
                }
                polled => return polled,
            }
        }
    }

    async fn poll_once(
        &self,
        carrier: Option<Connection>,
        claim: &Claim,
        waiter: &Waiter,
        expects_grant: bool,
    ) -> Result<Polled, StoreError> {
        let connection = match carrier {
            Some(carrier) => carrier,
            None => self.router.connection(claim.key.as_str()).await?,
        };
        let interval = waiter.may_queue(Instant::now()).then(|| waiter.poll_interval());
        let request = |connection| self.request(connection, claim, interval, expects_grant);
        self.router.send(claim.key.as_str(), connection, request).await
    }

    /// Waits for the hand-over until the next poll is due.
    async fn wait_for_hand_over(
        &self,
        claim: &Claim,
        waiter: &mut Waiter,
        connection: &Connection,
    ) -> HandOver {
        while let Some(message) =
            self.pending.next_message(claim.token, connection, waiter.poll_at()).await
        {
            if let Some((sent, fence)) = waiter.receive(message, Instant::now()) {
                self.pending.end(claim.token);
                return HandOver::Proved { sent, fence };
            }
            match message {
                // Without the timer, which would delay the poll to its next millisecond.
                Message::Held { .. } => return HandOver::Announced,
                Message::Free(_) => {}
                Message::Disconnected => {
                    sleep_until(waiter.poll_at().into()).await;
                    return HandOver::None;
                }
            }
        }
        HandOver::None
    }

    /// Sends one request for the lock. A request with a poll interval may join the queue. If a grant is
    /// expected, and no `WAIT` is pending, `WAIT` is sent together with the request.
    async fn request(
        &self,
        connection: Connection,
        claim: &Claim,
        poll_interval: Option<Duration>,
        expects_grant: bool,
    ) -> Result<Polled, StoreError> {
        let (interval, inbox) = match poll_interval {
            Some(interval) => (millis(interval), connection.inbox().await?),
            None => (String::new(), ""),
        };
        let (keys, ttl) = (Keys::with_limit(&claim.key, claim.limit), millis(claim.ttl));
        let [epoch, floor] = self.fence_args(&connection);
        let word = Word::of(claim.token);
        let (script, terms) = match claim.limit {
            Limit::ONE => (&ACQUIRE, if claim.fenced { "1" } else { "0" }),
            limit => (&group::ACQUIRE, &*group::argument(limit)),
        };
        let [ttl, interval, inbox, terms, epoch, floor] =
            [&ttl, &interval, inbox, terms, &epoch, &floor].map(str::as_bytes);
        let args = &[word.as_ref(), ttl, interval, inbox, terms, epoch, floor];
        let call = Call { keys: &keys.all(), args };
        self.pending.sent(claim.token, &connection);
        let reply = call_acquire(&connection, claim, script, call, expects_grant).await;
        let reply = reply.and_then(|Sent { at, reply }| Ok((at, Acquisition::read(&reply)?)));
        match &reply {
            Ok((_, Acquisition::Queued(_))) => self.pending.queued(claim.token),
            Err(error) if error.may_have_run() => {}
            _ => drop(self.pending.end(claim.token)),
        }
        let (sent, reply) = reply?;
        if let Acquisition::Granted { epoch: Some(report), .. } = reply {
            self.record_epoch(&connection, report);
        }
        Ok(Polled { sent, reply, connection })
    }
}

/// Runs an acquire script. Only a request that expects a grant takes `WAIT` along.
async fn call_acquire(
    connection: &Connection,
    claim: &Claim,
    script: &Script,
    call: Call<'_>,
    expects_grant: bool,
) -> Result<Sent<Value>, StoreError> {
    let lane = Lane::Acquire(&claim.send_count);
    let written = if expects_grant {
        script.write(connection, lane, call).await?
    } else {
        script.call(connection, lane, call).await?.into()
    };
    acknowledged(connection, written).await
}

/// Returns the reply to a request for a lock. A grant counts once it is acknowledged.
async fn acknowledged(
    connection: &Connection,
    written: Written<Value>,
) -> Result<Sent<Value>, StoreError> {
    let Written { at, reply, acknowledgement } = written;
    let is_granted = match &reply {
        Value::Array(parts) => parts.first() == Some(&Value::Int(0)),
        reply => *reply == Value::Okay,
    };
    if is_granted {
        connection.acknowledged(acknowledgement).await.check()?;
    }
    Ok(Sent { at, reply })
}
