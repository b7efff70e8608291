//! [`Sessions`]: the locks of a manager in a store without a ttl for each lock (etcd and ZooKeeper).
//!
//! Each claim creates an [entry] in the [queue] of its lock, and the oldest entry holds it, alone or in a [group].
//! An entry lives as long as its [session], which it shares with others of the same ttl, so that a renewal costs the
//! same for one lock and for a thousand. The servers end only whole sessions. Therefore, an entry is registered here
//! from before its creation until its deletion is confirmed, and the [upkeep] deletes those that have run out.

pub(super) mod backend;
pub(crate) mod blockers;
pub(super) mod creation;
pub(super) mod entry;
pub(super) mod group;
pub(super) mod path;
pub(super) mod queue;
pub(super) mod seats;
pub(super) mod session;
mod upkeep;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use self::backend::Backend;
use self::creation::Stage;
use self::entry::Entry;
use self::seats::{Seat, Seats};
use crate::clock::now;
use crate::fence::Fence;
use crate::store::{Acquired, Batching, Claim, Limit, Renewal, Report, StoreError};
use crate::sync::lock;
use crate::token::Token;

/// One refresh of a session renews all of its locks, so large batches cost nothing.
pub(super) const BATCHING: Batching = Batching { size: 10_000, early: 10 };
/// The time between two attempts to delete an entry.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The entries of a manager, and the sessions that keep them.
#[derive(Debug)]
pub(super) struct Sessions<B: Backend> {
    pub(super) backend: Arc<B>,
    seats: Seats<B>,
    entries: Mutex<HashMap<Token, Arc<Entry<B>>>>,
}

/// The entry of a claim in progress. Unless it is granted, it is deleted after this is dropped.
pub(super) struct Pending<'a, B: Backend> {
    sessions: &'a Sessions<B>,
    pub(super) entry: Arc<Entry<B>>,
}

impl<B: Backend> Sessions<B> {
    pub(super) fn new(backend: B) -> Self {
        Self { backend: Arc::new(backend), seats: Seats::default(), entries: Mutex::default() }
    }

    /// Reserves `size` of the [capacity](seats::CAPACITY) of a session for locks with this ttl.
    pub(super) async fn seat(&self, ttl: Duration, size: usize) -> Result<Seat<B>, StoreError> {
        self.seats.reserve(&self.backend, ttl, size).await
    }

    /// A ttl for which there is a session, if there is one.
    pub(super) fn ttl_in_use(&self) -> Option<Duration> {
        self.seats.ttl_in_use()
    }

    /// Registers the entry of a claim before it is created.
    pub(super) fn register(&self, token: Token, name: B::Name, seat: Seat<B>) -> Pending<'_, B> {
        let entry = Arc::new(Entry::new(token, name, seat));
        lock(&self.entries).insert(token, Arc::clone(&entry));
        Pending { sessions: self, entry }
    }

    pub(super) fn entry(&self, token: &Token) -> Option<Arc<Entry<B>>> {
        lock(&self.entries).get(token).cloned()
    }

    /// Deletes an entry, and returns whether it existed. After a failure, the upkeep tries again.
    pub(super) async fn delete(&self, entry: &Entry<B>) -> Result<bool, StoreError> {
        let stage = entry.creation.settled(self.backend.timeout()).await;
        let deleted = if stage == Stage::Absent {
            Ok(false)
        } else {
            let (session, name) = (entry.session(), entry.name.as_ref());
            self.backend.delete(session, name, entry.token, stage.number()).await
        };
        // The deletion may have overtaken a creation that is still in flight.
        if deleted.is_ok() && stage != Stage::InFlight {
            lock(&self.entries).remove(&entry.token);
        } else {
            entry.end_at(now() + RETRY_INTERVAL);
        }
        deleted
    }

    /// Renews leases with one refresh for each of their sessions, and reports the result of each.
    pub(super) async fn renew(&self, leases: &[Renewal], report: &Report<'_>) {
        let mut by_session = HashMap::new();
        for (index, lease) in leases.iter().enumerate() {
            let Some(entry) = self.entry(&lease.token) else {
                report(index, Ok(false.into()));
                continue;
            };
            let group = by_session.entry(Arc::as_ptr(entry.session()).addr());
            let (_, entries) = group.or_insert_with(|| (Arc::clone(entry.session()), Vec::new()));
            entries.push((index, entry));
        }
        let refreshes = by_session.into_values().map(|(session, entries)| async move {
            let names = session.refresh(self.backend.refresh(&session)).await;
            for (index, entry) in entries {
                let is_held = names.as_ref().map(|names| {
                    names.contains(entry.name.as_ref()) && entry.hold_for(leases[index].ttl)
                });
                report(index, is_held.map(Into::into).map_err(Clone::clone));
            }
        });
        join_all(refreshes).await;
    }
}

impl<B: Backend> Pending<'_, B> {
    /// The outcome of a claim whose entry held the lock after a request sent at `sent`.
    pub(super) fn grant(
        &self,
        claim: &Claim,
        sent: Instant,
        created: i64,
    ) -> Result<Acquired, StoreError> {
        let session = self.entry.session();
        if session.has_ended() {
            return Err(session::ended());
        }
        self.entry.hold_for(claim.ttl);
        let sent =
            sent.min(now().checked_sub(session.shortfall(claim.ttl)).ok_or_else(session::ended)?);
        Ok(Acquired::Granted { sent, fence: fence(created, claim.limit), contended: false })
    }
}

impl<B: Backend> Drop for Pending<'_, B> {
    fn drop(&mut self) {
        if self.entry.creation.withdraw() == Stage::Absent {
            lock(&self.sessions.entries).remove(&self.entry.token);
        } else if self.entry.is_waiting() {
            self.entry.end_at(now() + RETRY_INTERVAL); // the release of the claim is usually first
        }
    }
}

/// The fence of a lock: the number of the transaction that created its entry. Members of a group have none.
pub(super) fn fence(created: i64, limit: Limit) -> Option<Fence> {
    created.try_into().ok().filter(|_| limit == Limit::ONE).map(Fence::new)
}
