//! One operation of a client: it takes a lock, increments the counter, and releases the lock.

use std::iter::successors;
use std::panic;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures_util::future::join_all;
use lock_runtime::{Lease, LockError, redis_lock};
use tokio::select;

use crate::client::Client;
use crate::history::{Attempt, Event, Key, SHARED};
use crate::hold::Hold;
use crate::resource::{Connection, Request};
use crate::{PAIR, PLAIN_KEYS, TTL, millis, name};

/// Interval at which a holder checks its lease.
const STEP: Duration = millis(20);
/// The maximum lengths of a body in milliseconds: a long one outlasts its ttl and is renewed.
const SHORT: u64 = 20;
const LONG: u64 = 1_800;

/// What a client does with a lock, chosen at random.
#[derive(Debug)]
pub(crate) struct Operation {
    client: Arc<Client>,
    pub(crate) attempt: Attempt,
    pub(crate) key: Key,
    pub(crate) usage: Usage,
    wait: Duration,
    length: Duration,
    /// Whether the body blocks its thread, so that it cannot be stopped when the lease is lost.
    blocks: bool,
    panics: bool,
    /// How many holders it allows.
    limit: u32,
    /// The body for a second key, which the same request takes.
    second: Option<Box<Self>>,
}

/// The API that holds a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    /// The attribute.
    Attribute,
    /// A guard around a call with `on_cancel = "finish"`. If the operation is cancelled, that body has to keep the guard's
    /// lock.
    Nested,
    /// A guard that is released.
    Guard,
    /// The same without a fence, and therefore without the counter.
    Unfenced,
    /// A guard with `hot`, which has no fence either.
    Hot,
    /// A guard with `min_hold`, whose key a late renewal must not prolong.
    Kept,
    /// A guard with `renew(false)`, whose body ends within its ttl.
    Unrenewed,
    /// A guard that is forgotten, so that only `max_hold` ends it.
    Forget,
}

/// The payload of a panic that an operation raises on purpose.
#[derive(Debug)]
pub(crate) struct PlannedPanic;

impl Operation {
    /// An operation of a single holder on one of the plain keys.
    pub(crate) fn plain(client: &Arc<Client>, random: &mut Rng) -> Self {
        let usage = match random.u8(..40) {
            0 => Usage::Forget,
            1..10 => Usage::Attribute,
            10..14 => Usage::Nested,
            14..25 => Usage::Guard,
            25 => Usage::Kept,
            26 => Usage::Unrenewed,
            _ => Usage::Unfenced,
        };
        let wait = match random.u8(..4) {
            0 => Duration::ZERO,
            1 => millis(random.u64(..300)),
            _ => millis(random.u64(..4_000)),
        };
        let long = if usage == Usage::Unrenewed { LONG / 4 } else { LONG } * TTL.as_secs();
        let longest = if random.u8(..4) == 0 { long } else { SHORT };
        Self {
            client: Arc::clone(client),
            attempt: client.next_attempt(),
            // The minimum makes some locks contended and leaves others mostly free.
            key: random.usize(..PLAIN_KEYS).min(random.usize(..PLAIN_KEYS)),
            usage,
            wait,
            length: millis(random.u64(..longest)),
            blocks: random.u8(..3) == 0,
            panics: random.u8(..12) == 0,
            limit: 1,
            second: None,
        }
    }

    /// An operation with `hot` on the busiest plain key. Most of them are short, or no run would have a second call.
    pub(crate) fn hot(client: &Arc<Client>, random: &mut Rng) -> Self {
        let operation = Self { key: 0, usage: Usage::Hot, ..Self::plain(client, random) };
        let length =
            if random.u8(..16) == 0 { operation.length } else { millis(random.u64(..SHORT)) };
        Self { length, ..operation }
    }

    /// An operation with any limit, on one key of the pair or on both, named in either order.
    pub(crate) fn on_the_pair(client: &Arc<Client>, random: &mut Rng) -> Self {
        let limits = [1, 2, 2, 3, 3, SHARED, SHARED];
        let has_groups = client.options.topology.has_groups();
        let limit = if has_groups { limits[random.usize(..limits.len())] } else { 1 };
        let usage = if limit == 1 && random.u8(..3) > 0 { Usage::Guard } else { Usage::Unfenced };
        let (first, takes_both) = (random.usize(..2), random.u8(..4) == 0);
        let operation = Self { key: PAIR[first], usage, limit, ..Self::plain(client, random) };
        if !takes_both {
            return operation;
        }
        // The two bodies run side by side for the same time, so neither may block the other.
        let operation = Self { blocks: false, ..operation };
        let (client, attempt) = (Arc::clone(client), client.next_attempt());
        let second = Self { client, attempt, key: PAIR[1 - first], second: None, ..operation };
        Self { second: Some(second.into()), ..operation }
    }

    /// Returns one operation for each key of the request.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &Self> {
        successors(Some(self), |part| part.second.as_deref())
    }

    pub(crate) async fn run(self) -> Result<(), LockError> {
        let request = match &self.second {
            None => self.client.locks.lock(name(self.key)),
            Some(second) => self.client.locks.lock_all([self.key, second.key].map(name)),
        };
        let request =
            if self.limit == SHARED { request.shared() } else { request.permits(self.limit) };
        let request = request.ttl(*TTL).wait(self.wait);
        match self.usage {
            Usage::Attribute => self.locked().await,
            Usage::Nested => {
                let guard = request.fenced().await?;
                guard.run(self.finishing(guard.lease())).await??;
                guard.release().await
            }
            Usage::Guard | Usage::Unfenced | Usage::Hot | Usage::Kept | Usage::Unrenewed => {
                let request = match self.usage {
                    Usage::Guard => request.fenced(),
                    Usage::Kept => {
                        request.fenced().min_hold((self.length + millis(SHORT)).min(*TTL))
                    }
                    Usage::Unrenewed => request.fenced().renew(false),
                    Usage::Hot => request.hot(),
                    _ => request,
                };
                let guard = request.await?;
                guard.run(self.body(&guard.lease())).await?;
                guard.release().await
            }
            Usage::Forget => {
                let guard = request.max_hold(self.length.max(STEP)).await?;
                let lease = guard.lease();
                std::mem::forget(guard);
                self.hold_until_lost(&lease).await;
                Ok(())
            }
        }
    }

    #[redis_lock(
        key = "torture:<self.key>",
        ttl = *TTL,
        wait = self.wait,
        manager = self.client.locks,
        lease = lease
    )]
    async fn locked(&self) -> Result<(), LockError> {
        self.body(&lease).await;
        Ok(())
    }

    /// Works under the `outer` lock. Its own lock is free, because no other operation has its attempt.
    #[redis_lock(
        key = "torture-step:<self.attempt:?>",
        ttl = *TTL,
        max_hold = "1m",
        manager = self.client.locks,
        on_cancel = "finish"
    )]
    async fn finishing(self, outer: Lease) -> Result<(), LockError> {
        self.body(&outer).await;
        Ok(())
    }

    /// Records a hold of each key, and works on all of them.
    async fn body(&self, lease: &Lease) {
        let holds: Vec<_> = self.parts().map(|part| (part, part.begin_hold(lease))).collect();
        if matches!(self.usage, Usage::Unfenced | Usage::Hot) {
            join_all(holds.iter().map(|(part, hold)| part.hold(hold))).await;
        } else {
            join_all(holds.iter().map(|(part, hold)| part.increment(hold))).await;
        }
    }

    /// Reads the counter and, after the length of the operation, writes its successor.
    async fn increment(&self, hold: &Hold<'_>) {
        let mut resource = Connection::open(&self.client.options.dir);
        let fence = hold.fence;
        assert_ne!(fence, 0, "a fenced grant has no fence");
        let read = Request { attempt: self.attempt, key: self.key, fence, write: None };
        let Some(count) = resource.send(&read) else { return };
        self.hold(hold).await;
        let write = Request { write: Some(count + 1), ..read };
        if let Some(value) = resource.send(&write) {
            let Self { attempt, key, .. } = *self;
            self.client.log.record(Event::Confirmed { attempt, key, value });
        }
    }

    /// Holds the lock for the length of the operation.
    async fn hold(&self, hold: &Hold<'_>) {
        let is_long = self.length > millis(SHORT);
        // During a burst, a long body yields instead of blocking; see `Client::burst_gate`. The read lock has to live
        // until the body ends, or a burst could begin while it blocks.
        let permission = (self.blocks && is_long).then(|| self.client.burst_gate.try_read());
        let blocks = self.blocks && !matches!(permission, Some(Err(_)));
        let begin = Instant::now();
        while let Some(left) = self.length.checked_sub(begin.elapsed()) {
            if blocks {
                thread::sleep(left.min(STEP));
            } else {
                tokio::time::sleep(left.min(STEP)).await;
            }
            hold.record_deadline();
        }
        if self.panics {
            // Skips the panic hook, so that no message is printed.
            panic::resume_unwind(Box::new(PlannedPanic));
        }
    }

    fn begin_hold<'a>(&'a self, lease: &'a Lease) -> Hold<'a> {
        Hold::begin(&self.client.log, self.attempt, self.key, self.limit, lease)
    }

    async fn hold_until_lost(&self, lease: &Lease) {
        let hold = self.begin_hold(lease);
        loop {
            select! {
                _ = lease.lost() => return,
                () = tokio::time::sleep(STEP) => hold.record_deadline(),
            }
        }
    }
}
