//! The load of a drill: each client makes every kind of call that its store has, at a steady pace.
//!
//! Unlike an `Operation`, no call here panics, blocks or is cancelled, and no key has a long queue. So a call that
//! fails, or waits for long, has no cause but the store or the manager.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use lock_runtime::{LockError, LockGuard, LockRequest};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::Client;
use crate::history::{Attempt, Call, Delivery, Event, Key, SHARED, now};
use crate::hold::Hold;
use crate::topology::Topology;
use crate::{millis, name};

/// Number of client processes.
pub(crate) const CLIENTS: usize = 3;
pub(crate) const TTL: Duration = Duration::from_secs(10);
/// The `wait` of a call. It leaves room for the queues that build up during a pause, which a busy machine is slow to
/// serve.
const WAIT: Duration = Duration::from_secs(15);

/// The keys that are taken singly and in pairs.
const PLAIN: Range<Key> = 0..6;
const WITH_PERMITS: Key = 6;
const WITH_READERS: Key = 7;
const LEADER: Key = 8;
const HOT: Key = 9;
pub(crate) const LONG_HELD: Range<Key> = 100..148;
/// Keys from here on are used once each.
const FIRST_FREE: Key = 1_000;
/// The key of a message is its number above this.
const FIRST_MESSAGE: Key = 1 << 40;

/// Length of a body, unless it keeps its lock to the end.
const BODY: Duration = millis(10);
/// Interval of the calls for free locks, and of the messages.
const TICK: Duration = millis(50);
/// A message is delivered again after this many ticks. A failover is over by then, so a record that only the old master
/// had is missed.
const REDELIVERY: u64 = 50;
/// The long-held locks are taken in the course of this time, which is about the interval of their renewals. Some of
/// them are therefore due whenever a pause begins.
const SPREAD: Duration = Duration::from_secs(6);

/// Returns the kinds of call that a store has.
pub(crate) fn calls(topology: Topology) -> Vec<Call> {
    let mut calls = vec![Call::Free, Call::NoWait, Call::Wait, Call::Hot, Call::SeveralKeys];
    calls.extend([Call::LongHeld, Call::Leader, Call::Check, Call::Holder]);
    if topology.has_groups() {
        calls.extend([Call::Permits, Call::Shared]);
    }
    if topology.has_records() {
        calls.extend([Call::Once, Call::Duplicate]);
    }
    calls
}

/// Starts the tasks of a client, which end when it is stopped.
pub(crate) fn spawn(client: &Arc<Client>, mut random: Rng) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for call in calls(client.options.topology) {
        let count = match call {
            Call::LongHeld => LONG_HELD.len(),
            Call::Permits | Call::Shared | Call::Hot => 2,
            _ => 1,
        };
        for number in 0..count {
            let (caller, mut random) = (Caller { client: Arc::clone(client), call }, random.fork());
            tasks.spawn(async move {
                while !caller.client.is_stopped() {
                    caller.call(number, &mut random).await;
                }
            });
        }
    }
    tasks
}

/// A task that makes calls of one kind.
struct Caller {
    client: Arc<Client>,
    call: Call,
}

impl Caller {
    /// Waits until the next call is due, and makes it. `number` tells the tasks of one kind apart.
    async fn call(&self, number: usize, random: &mut Rng) {
        sleep(match self.call {
            Call::Free | Call::Leader => TICK,
            Call::Once | Call::Duplicate => until_next(TICK, Duration::ZERO),
            // At the same instant, so that the calls of a client form a run.
            Call::Hot => until_next(TICK * 8, Duration::ZERO),
            // All clients request the key at the same instant, so that the votes of Redlock are split.
            Call::LongHeld => until_next(SPREAD, share_of_spread(number)),
            _ => millis(random.u64(..200)),
        })
        .await;

        let (began, plain) = (now(), random.usize(PLAIN));
        let tick = u64::try_from(began.as_nanos() / TICK.as_nanos()).expect("the uptime fits");
        let locks = &self.client.locks;
        let result = match self.call {
            Call::Free => {
                let Attempt(client, _, count) = self.client.next_attempt();
                self.lock(&[FIRST_FREE + count as usize * CLIENTS + client], 1).await
            }
            Call::NoWait | Call::Wait => self.lock(&[plain], 1).await,
            Call::Hot => self.lock(&[HOT], 1).await,
            Call::SeveralKeys => self.lock(&[plain, (plain + 1) % PLAIN.end], 1).await,
            Call::Permits => self.lock(&[WITH_PERMITS], 2).await,
            // Now and then, a writer comes between the readers.
            Call::Shared if random.u8(..8) == 0 => {
                let writer = Self { client: Arc::clone(&self.client), call: Call::Wait };
                writer.lock(&[WITH_READERS], 1).await
            }
            Call::Shared => self.lock(&[WITH_READERS], SHARED).await,
            Call::Once => self.deliver(tick).await,
            Call::Duplicate => self.deliver(tick - REDELIVERY).await,
            Call::LongHeld => self.lock(&[LONG_HELD.start + number], 1).await,
            Call::Leader => self.lock(&[LEADER], 1).await,
            Call::Job | Call::Connect => unreachable!("only the slow drills make these calls"),
            Call::Check => locks.check().await.map(|()| self.served(Call::Check)),
            Call::Holder => {
                let holder = locks.holder(name(LEADER)).await;
                holder.map(|holder| holder.map_or((), |_| self.served(Call::Holder)))
            }
        };
        let event = match result {
            Ok(()) => return,
            Err(error) if error.is_busy() && !self.call.waits() => return,
            Err(error) if error.is_lost() => Event::Lost { error: error.to_string() },
            Err(error) => Event::Failed { call: self.call, began, error: error.to_string() },
        };
        self.client.log.record(event);
    }

    /// Takes the keys, runs a body and releases them.
    async fn lock(&self, keys: &[Key], limit: u32) -> Result<(), LockError> {
        let request = match limit {
            1 if self.call == Call::Hot => self.request(keys).hot(),
            1 => self.request(keys).fenced(),
            SHARED => self.request(keys).shared(),
            _ => self.request(keys).permits(limit),
        };
        let (guard, attempts) = self.acquire(request, keys).await?;
        self.served(self.call);
        self.work(&guard, &attempts, limit).await?;
        release(guard).await
    }

    /// Handles a message with `once` and `replay`. The result of the work is the number of the message.
    async fn deliver(&self, message: u64) -> Result<(), LockError> {
        let record = |at, step| self.client.log.record_at(at, Event::Delivered { message, step });
        let keys = [FIRST_MESSAGE + usize::try_from(message).expect("the uptime fits")];
        let request = self.request(&keys).once(Duration::from_secs(3_600)).replay();
        let (guard, attempts) = match self.acquire(request, &keys).await {
            Err(error) if error.is_done() && error.replayed() == Some(message) => {
                record(now(), Delivery::Skipped);
                self.served(Call::Duplicate);
                return Ok(());
            }
            other => other?,
        };
        record(now(), Delivery::Began);
        self.served(Call::Once);
        self.work(&guard, &attempts, 1).await?;
        let succeeded = now();
        record(succeeded, Delivery::Succeeded);
        guard.mark_done_with(&message);
        release(guard).await?;
        // No client dies in a drill. So even a record that the pause has delayed is written before the lock is free.
        record(succeeded, Delivery::Recorded);
        Ok(())
    }

    fn request(&self, keys: &[Key]) -> LockRequest {
        let request = match keys {
            [key] => self.client.locks.lock(name(*key)),
            _ => self.client.locks.lock_all(keys.iter().copied().map(name)),
        };
        match self.call {
            Call::NoWait => request.ttl(TTL),
            _ if self.keeps_its_lock() => request.ttl(TTL).wait_forever(),
            _ => request.ttl(TTL).wait(WAIT),
        }
    }

    /// Sends a request, and records for how long it waits. Returns the guard, and an attempt for each key.
    async fn acquire(
        &self,
        request: LockRequest,
        keys: &[Key],
    ) -> Result<(LockGuard, Vec<(Attempt, Key)>), LockError> {
        let attempts: Vec<_> = keys.iter().map(|&key| (self.client.next_attempt(), key)).collect();
        for &(attempt, key) in &attempts {
            self.client.log.record(Event::Asked { attempt, key });
        }
        let result = request.await;
        if let Err(error) = &result {
            for &(attempt, _) in &attempts {
                self.client.log.record(Event::Returned { attempt, outcome: error.to_string() });
            }
        }
        Ok((result?, attempts))
    }

    /// Runs a body, and records a hold of each key.
    async fn work(
        &self,
        guard: &LockGuard,
        attempts: &[(Attempt, Key)],
        limit: u32,
    ) -> Result<(), LockError> {
        let (log, lease) = (&self.client.log, guard.lease());
        let begin =
            |&(attempt, key): &(Attempt, Key)| Hold::begin(log, attempt, key, limit, &lease);
        let holds: Vec<_> = attempts.iter().map(begin).collect();
        let body = async {
            sleep(BODY).await;
            while self.keeps_its_lock() && !self.client.is_stopped() {
                sleep(millis(500)).await;
                holds.iter().for_each(Hold::record_deadline);
            }
        };
        guard.run(body).await
    }

    /// Whether the body lasts until the client is stopped.
    fn keeps_its_lock(&self) -> bool {
        matches!(self.call, Call::LongHeld | Call::Leader)
    }

    fn served(&self, call: Call) {
        self.client.log.record(Event::Served { client: self.client.options.client, call });
    }
}

/// Releases a lock, and fails only if it was lost. The manager repeats a release that the store has not confirmed, and
/// the attribute returns the result of the body in that case.
pub(crate) async fn release(guard: LockGuard) -> Result<(), LockError> {
    match guard.release().await {
        Err(error) if error.is_unavailable() => Ok(()),
        other => other,
    }
}

/// Returns at which point of [`SPREAD`] the long-held lock with this number is requested.
fn share_of_spread(number: usize) -> Duration {
    let small = |number| u32::try_from(number).expect("there are few keys");
    SPREAD * small(number) / small(LONG_HELD.len())
}

/// Returns the time until the host's clock is next at `offset` within a `period`, which is the same instant for all
/// clients.
fn until_next(period: Duration, offset: Duration) -> Duration {
    let elapsed = now().saturating_sub(offset).as_nanos() % period.as_nanos();
    period.saturating_sub(Duration::from_nanos(elapsed.try_into().expect("the period is short")))
}
