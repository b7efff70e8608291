//! Taking a lock: with one `SET NX` if it is free, and otherwise through the queue.
//!
//! [`QueueStore::take_free`] is the fast path. If that finds the key taken, or cannot be used,
//! [`QueueStore::take_or_queue`] runs this loop:
//!
//! 1. Poll: run `lua/acquire.lua`. It grants the lock, or queues the token and says when to poll again.
//! 2. Wait for a push message until then. If the message proves a hand-over, the lock is held without another request.
//!
//! [`Waiter`] decides when to poll, and which message is proof. When the wait is over, the last poll leaves the queue,
//! and so ends with a grant or with "busy".
//!
//! If the future is dropped or fails, the token may hold the lock or stand in the queue. The manager then releases it,
//! and [`pending`](super::pending) tells that release which connection to use.

use std::time::{Duration, Instant};

use contract::internal::{ClaimExt as _, Jitter, KeyExt as _, TokenExt as _};
use contract::{Acquired, Claim, Fence, Limit, StoreError};
use redis::{Cmd, Value};
use tokio::time::sleep_until;
use transport::waiter::{Message, WaitTerms, Waiter};
use transport::{Lane, Sent};

use super::value::LockValue;
use super::{ACQUIRE, QueueStore, group};
use crate::client::checks::require_approval;
use crate::client::connection::Connection;
use crate::client::error::unexpected;
use crate::client::replication::Written;
use crate::client::script::{Call, Script, millis, whole_millis};
use crate::keys::Keys;
use crate::reply::Acquisition;

/// The position of a waiter that could not join the queue, because the application uses one of its keys.
const NO_POSITION: u64 = 0;

/// The reply to a poll.
struct Polled {
    /// An instant before the request was sent.
    sent: Instant,
    reply: Acquisition,
    /// The connection that the reply came on. The message about a hand-over arrives there too.
    connection: Connection,
    /// Whether the connection receives push messages.
    has_inbox: bool,
}

/// What a waiter has learned between two polls.
enum HandOver {
    /// No message has announced a hand-over, and the next poll is due.
    NotYet,
    /// A message has announced a hand-over, but does not prove it. The next poll has to confirm it.
    Announced,
    /// A message has proved the hand-over. The lease counts from `sent`.
    Proved { sent: Instant, fence: Fence },
}

impl QueueStore {
    /// Takes the lock with `SET NX`. Returns `None` if the key exists. That is not yet "busy": the holder's lease may
    /// be over, which only the script can see.
    pub(super) async fn take_free(&self, claim: &Claim) -> Result<Option<Acquired>, StoreError> {
        let key = claim.key.as_str();
        let connection = self.router.connection(key).await?;
        let Sent { at: sent, reply: is_granted } = match self.request_free(&connection, claim).await
        {
            Ok(sent) => sent,
            Err(error) => {
                // This is `Router::send` written out, which saves the fast path a clone of the connection.
                let request = async |connection| self.request_free(&connection, claim).await;
                Box::pin(self.router.resend(key, &connection, error, request)).await?
            }
        };
        if !is_granted {
            self.contention.note(key);
        }
        Ok(is_granted.then_some(Acquired::Granted { sent, fence: None, contended: false }))
    }

    /// Sends one `SET NX`, and returns whether it has taken the lock.
    async fn request_free(
        &self,
        connection: &Connection,
        claim: &Claim,
    ) -> Result<Sent<bool>, StoreError> {
        require_approval(connection, &self.name, self.router.role()).await?;
        let in_flight = self.pending.in_flight(claim.token, connection);
        // The arguments other than the key fit into 64 bytes, so the command never has to grow its buffer.
        let mut command = Cmd::with_capacity(6, 64 + claim.key.as_str().len());
        command.arg("SET").arg(claim.key.as_str()).arg(LockValue::of(claim.token).as_ref());
        command.arg("NX").arg("PX").arg(whole_millis(claim.ttl));
        let lane = Lane::Acquire(&claim.internals().send_report);
        let reply = if connection.is_replicated() {
            Box::pin(async {
                acknowledged(connection, connection.write(lane, command).await?).await
            })
            .await
        } else {
            connection.request(lane, command).await
        };
        let reply = reply.and_then(|Sent { at, reply }| {
            Ok(Sent { at, reply: connection.read(&reply, is_set)? })
        });
        // If the outcome is unknown, the guard stays armed, and registers the connection for the release.
        if !reply.as_ref().is_err_and(StoreError::may_have_run) {
            in_flight.replied();
        }
        reply
    }

    /// Polls until the lock is granted or the wait is over.
    pub(super) async fn take_or_queue(&self, claim: &Claim) -> Result<Acquired, StoreError> {
        let Claim { ttl, wait_until, fenced, .. } = *claim;
        // The first fence has to continue above the legacy counter, which never existed in a cluster.
        if fenced && !self.floor.is_known() && !self.router.is_cluster() {
            let connection = self.router.connection(claim.key.as_str()).await?;
            Box::pin(self.floor.read(&connection)).await?;
        }
        // A hand-over always writes a single-holder value, even for a `permits` or `shared` waiter. Only a later script
        // turns that into a group, so a message never proves the grant of such a waiter.
        let is_plain = claim.limit == Limit::ONE;
        let trusts_messages = self.trusts_messages && is_plain;
        let fence_above = fenced.then(|| Fence::new(self.floor.get()));
        let terms = WaitTerms { ttl, fence_above, wait_until, trusts_messages };
        let mut waiter = Waiter::new(terms, Instant::now(), Jitter::new(claim.token.seed()));
        // A claim that `SET NX` can serve gets here only if the lock is contended. The others have not tried yet, and
        // will probably find it free.
        let mut expects_grant = fenced || !is_plain;
        loop {
            let Polled { sent, reply, connection, has_inbox } =
                self.poll(claim, &waiter, expects_grant).await?;
            if !matches!(reply, Acquisition::Granted { contended: false, .. }) {
                self.contention.note(claim.key.as_str());
            }
            let queued = match reply {
                Acquisition::Granted { fence, contended, .. } => {
                    // Even the last waiter counts as contended. Its release then runs the script, which also removes
                    // the notes that the hand-overs have left in the queue's hash.
                    let contended = contended || claim.has_waited();
                    return Ok(Acquired::Granted { sent, fence: Some(fence), contended });
                }
                Acquisition::Busy { holder, free_in } => {
                    return Ok(Acquired::Busy { holder, expires_in: free_in });
                }
                Acquisition::NotALock { kind } => return Ok(Acquired::NotALock { kind }),
                Acquisition::Queued(queued) => queued,
            };
            // Warn at the first reply only, not at every poll.
            if queued.position == NO_POSITION && !claim.has_waited() {
                tracing::warn!(
                    key = %claim.key.logged(),
                    "the waiter polls, and may be overtaken, because a key of the lock's queue \
                     (`{{key}}:queue` or `{{key}}:waiting`) is used for something else"
                );
            }
            claim.note_reply();
            waiter.rely_on_messages(has_inbox);
            let queued = queued.after(sent.elapsed(), connection.latency().timeout());
            waiter.queued(sent, queued, Instant::now());
            expects_grant = match self.wait_for_hand_over(claim, &mut waiter, &connection).await {
                HandOver::Proved { sent, fence } => {
                    // The message does not say whether others still wait. Assume so: the release script is right in
                    // both cases.
                    return Ok(Acquired::Granted { sent, fence: Some(fence), contended: true });
                }
                HandOver::Announced => true,
                HandOver::NotYet => false,
            };
        }
    }

    /// Polls, and repeats the poll during a short outage. The position in the queue belongs to the token, so failing
    /// here would send the caller to the back of the queue, with a new token.
    async fn poll(
        &self,
        claim: &Claim,
        waiter: &Waiter,
        expects_grant: bool,
    ) -> Result<Polled, StoreError> {
        loop {
            let poll = async {
                let connection = self.router.connection(claim.key.as_str()).await?;
                // Without an interval, the script takes the token out of the queue.
                let interval = waiter.may_queue(Instant::now()).then(|| waiter.poll_interval());
                let request = |connection| self.request(connection, claim, interval, expects_grant);
                self.router.send(claim.key.as_str(), connection, request).await
            };
            match poll.await {
                Err(error) if claim.outlasts_failure(&error).await => {}
                polled => return polled,
            }
        }
    }

    /// Waits for the message about a hand-over, until the next poll is due.
    async fn wait_for_hand_over(
        &self,
        claim: &Claim,
        waiter: &mut Waiter,
        connection: &Connection,
    ) -> HandOver {
        while let Some(message) =
            self.pending.next_message(claim.token, connection, waiter.poll_at()).await
        {
            // During a planned failover, the hand-over may never reach the next master.
            if let Some((sent, fence)) = waiter.receive(message, Instant::now())
                && !connection.is_paused()
            {
                self.pending.end(claim.token);
                return HandOver::Proved { sent, fence };
            }
            match message {
                // Poll now. Going through the timer would delay the poll to the next millisecond, while the lock is
                // idle.
                Message::Held { .. } => return HandOver::Announced,
                // The waiter has moved its next poll forward.
                Message::Free(_) => {}
                Message::Disconnected => {
                    // A broken connection reports this again at once, so the loop would spin. Sleep for the short
                    // random delay that keeps its waiters from all polling together.
                    sleep_until(waiter.poll_at().into()).await;
                    return HandOver::NotYet;
                }
            }
        }
        HandOver::NotYet
    }

    /// Runs the acquire script once. With a poll interval, the token joins the queue if the lock is busy.
    async fn request(
        &self,
        connection: Connection,
        claim: &Claim,
        poll_interval: Option<Duration>,
        expects_grant: bool,
    ) -> Result<Polled, StoreError> {
        require_approval(&connection, &self.name, self.router.role()).await?;
        // The subscription has to stand before the token is queued, or a release would take the waiter for dead.
        let (interval, inbox) = match poll_interval {
            Some(interval) => (millis(interval), connection.inbox().await?),
            None => (String::new(), ""),
        };
        let has_inbox = !inbox.is_empty();
        let keys = Keys::with_limit(&claim.key, claim.limit);
        let ttl = millis(claim.ttl);
        let [epoch, floor] = self.fence_args(&connection);
        let value = LockValue::of(claim.token);
        let (script, fenced_or_limit) = match claim.limit {
            Limit::ONE => (&ACQUIRE, if claim.fenced { "1" } else { "0" }),
            limit => (&group::ACQUIRE, &*group::argument(limit)),
        };
        let [ttl, interval, inbox, fenced_or_limit, epoch, floor] =
            [&ttl, &interval, inbox, fenced_or_limit, &epoch, &floor].map(str::as_bytes);
        let allowance =
            Some(connection.latency().allowance()).filter(|it| !it.is_zero()).map(millis);
        let extra = allowance.as_deref().unwrap_or_default().as_bytes();
        let args = &[value.as_ref(), ttl, interval, inbox, fenced_or_limit, epoch, floor, extra];
        let args = &args[..args.len() - usize::from(allowance.is_none())];
        let call = Call { keys: &keys.all(), args };
        // Register before sending, because the message about a hand-over can be delivered before this task sees the
        // reply.
        self.pending.sent(claim.token, &connection);
        let reply = call_acquire(&connection, claim, script, call, expects_grant).await;
        let reply = reply
            .and_then(|Sent { at, reply }| Ok((at, connection.read(&reply, Acquisition::read)?)));
        match &reply {
            Ok((_, Acquisition::Queued(_))) => self.pending.queued(claim.token),
            // The entry stays, so that the release can follow on the same connection.
            Err(error) if error.may_have_run() => {}
            _ => drop(self.pending.end(claim.token)),
        }
        let (sent, reply) = reply?;
        if let Acquisition::Granted { epoch: Some(report), .. } = reply {
            self.record_epoch(&connection, report);
        }
        Ok(Polled { sent, reply, connection, has_inbox })
    }
}

/// Reads the reply to `SET NX`.
fn is_set(reply: &Value) -> Result<bool, StoreError> {
    match reply {
        Value::Okay => Ok(true),
        Value::Nil => Ok(false),
        other => Err(unexpected(other)),
    }
}

/// Runs an acquire script. With replicas, a request that expects a grant is sent together with `WAIT`, which saves a
/// round trip. Other polls go without, because `WAIT` blocks the connection and most of them grant nothing.
async fn call_acquire(
    connection: &Connection,
    claim: &Claim,
    script: &Script,
    call: Call<'_>,
    expects_grant: bool,
) -> Result<Sent<Value>, StoreError> {
    let lane = Lane::Acquire(&claim.internals().send_report);
    let written = if expects_grant {
        script.write(connection, lane, call).await?
    } else {
        script.call(connection, lane, call).await?.into()
    };
    acknowledged(connection, written).await
}

/// Returns the reply to a request for a lock. If it is a grant, first waits for the replicas that have to acknowledge
/// it: without them, a failover could give the lock to a second holder.
async fn acknowledged(
    connection: &Connection,
    written: Written<Value>,
) -> Result<Sent<Value>, StoreError> {
    let Written { at, reply, acknowledgement } = written;
    let is_granted = match &reply {
        // The reply of a script, where 0 means "granted". The other case is the reply to `SET NX`.
        Value::Array(parts) => parts.first() == Some(&Value::Int(0)),
        reply => *reply == Value::Okay,
    };
    if is_granted {
        connection.acknowledged(acknowledgement).await.check()?;
    }
    Ok(Sent { at, reply })
}
