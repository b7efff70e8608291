//! [`Sessions`]: the registry of a manager's entries, which makes sure that each of them is deleted in the end.
//!
//! In Redis or PostgreSQL, a lock that is forgotten expires. Here, it would last as long as its session, which other
//! locks keep alive. So an entry is registered *before* the request that creates it is sent, and stays registered until
//! the server has confirmed its deletion. It is deleted in one of three ways:
//!
//! 1. Its release calls [`Sessions::delete`]. This is the usual way.
//! 2. [`Sessions::delete_overdue`] finds that its time is up: the lease was not renewed, the `min_hold` is over, the
//!    claim was dropped or is no longer polled, or an earlier deletion has failed.
//! 3. [`Sessions::delete_strays`] finds it in the server, but not in the registry. The request that created it was
//!    delayed on a broken connection, and has arrived after the deletion.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{StoreErrorExt as _, lock, noting_polls, now};
use contract::{Acquired, Claim, Renewal, Report, StoreError, Token};
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{self, StreamExt as _};

use super::creation::{Creation, CreationStage};
use super::group::fence;
use super::pool::{Reservation, SessionPool};
use super::session::{Session, SessionBackend, session_ended};
use crate::latency::Purpose;

/// The delay before the next attempt to delete an entry. It does not grow, because the entry blocks its lock.
const DELETE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How many overdue entries are deleted at a time. After an outage there may be thousands, which should not all stand
/// in the connection's queue ahead of new acquires.
const MAX_DELETIONS: usize = 256;

/// The sessions of a manager, and the entries in them.
#[derive(Debug)]
pub struct Sessions<B: SessionBackend> {
    /// The name of the store.
    pub store: String,
    pub backend: Arc<B>,
    pub pool: SessionPool<B>,
    entries: Mutex<HashMap<Token, Arc<Entry<B>>>>,
}

/// A key of etcd or a node of ZooKeeper that stands for one of this manager's claims in the queue of its lock.
#[derive(Debug)]
pub struct Entry<B: SessionBackend> {
    pub token: Token,
    pub name: B::Name,
    pub creation: Creation,
    reservation: Reservation<B>,
    state: Mutex<EntryState>,
}

#[derive(Debug)]
enum EntryState {
    /// The claim is in progress. The entry is deleted at this instant unless the claim is polled again. A call that
    /// hangs would otherwise move up in the queue, and then block the lock for ever.
    WaitingUntil(Instant),
    /// The entry holds the lock, and is deleted at this instant unless it is renewed. This enforces the ttl of a single
    /// lock, which the server does not know.
    HeldUntil(Instant),
    /// The entry is deleted at this instant, whatever happens.
    DeleteAt(Instant),
}

impl EntryState {
    fn due(&self) -> Instant {
        let (Self::WaitingUntil(at) | Self::HeldUntil(at) | Self::DeleteAt(at)) = *self;
        at
    }
}

/// Guards the entry of a claim in progress. If this is dropped without a grant, the entry is deleted in the background.
pub struct PendingEntry<'a, B: SessionBackend> {
    sessions: &'a Sessions<B>,
    pub entry: Arc<Entry<B>>,
}

impl<B: SessionBackend> Sessions<B> {
    pub(super) fn new(store: String, backend: Arc<B>) -> Self {
        Self { store, backend, pool: SessionPool::new(), entries: Mutex::default() }
    }

    /// Reserves `size` bytes of the [capacity](super::pool::CAPACITY) of a session for locks with this ttl.
    pub async fn reserve(&self, ttl: Duration, size: usize) -> Result<Reservation<B>, StoreError> {
        self.pool.reserve(&self.backend, ttl, size).await
    }

    /// Registers the entry of a claim. Call this before the request that creates the entry is sent.
    pub fn register(
        &self,
        token: Token,
        name: B::Name,
        reservation: Reservation<B>,
    ) -> PendingEntry<'_, B> {
        let state = Mutex::new(EntryState::WaitingUntil(now() + reservation.ttl));
        let creation = Creation::default();
        let entry = Arc::new(Entry { token, name, creation, reservation, state });
        lock(&self.entries).insert(token, Arc::clone(&entry));
        PendingEntry { sessions: self, entry }
    }

    /// Awaits the acquire of a claim, and keeps its entry in the queue for as long as that is polled.
    pub(super) async fn keep_while_polled<F: Future>(
        &self,
        claim: &Claim,
        acquire: F,
    ) -> F::Output {
        let note_poll = || {
            if let Some(entry) = self.entry(&claim.token) {
                entry.note_poll();
            }
        };
        noting_polls(claim.ttl / 4, note_poll, acquire).await
    }

    pub(super) fn entry(&self, token: &Token) -> Option<Arc<Entry<B>>> {
        lock(&self.entries).get(token).cloned()
    }

    /// Renews leases with one refresh for each of their sessions, and reports the result of each lease.
    pub(super) async fn renew(&self, leases: &[Renewal], report: &Report<'_>) {
        let mut by_session = HashMap::new();
        for (index, lease) in leases.iter().enumerate() {
            let Some(entry) = self.entry(&lease.token) else {
                report(index, Ok(false.into()));
                continue;
            };
            let batch = by_session.entry(Arc::as_ptr(entry.session()).addr());
            let (_, entries) = batch.or_insert_with(|| (Arc::clone(entry.session()), Vec::new()));
            entries.push((index, entry));
        }
        let refreshes = by_session.into_values().map(|(session, entries)| async move {
            let names = session.refresh(self.backend.refresh(&session)).await;
            for (index, entry) in entries {
                // A live session is not enough, because an operator may have deleted this one entry.
                let is_held = names.as_ref().map(|names| {
                    names.contains(entry.name.as_ref()) && entry.hold_for(leases[index].ttl)
                });
                report(index, is_held.map(Into::into).map_err(Clone::clone));
            }
        });
        join_all(refreshes).await;
    }

    /// Deletes an entry, and returns whether it existed. After a failure, it is deleted in the background.
    pub async fn delete(&self, entry: &Entry<B>) -> Result<bool, StoreError> {
        self.delete_or_retry_after(entry, Duration::ZERO).await
    }

    /// Like [`delete`](Self::delete), but after a failure, the background task retries after `delay` or at the entry's
    /// deadline, whichever comes first. It always waits for at least [`DELETE_RETRY_DELAY`].
    pub(super) async fn delete_or_retry_after(
        &self,
        entry: &Entry<B>,
        delay: Duration,
    ) -> Result<bool, StoreError> {
        // A deletion that overtook the creation would find nothing, and the entry would appear afterwards.
        let stage =
            entry.creation.withdraw_or_wait(self.backend.latency().limit(Purpose::Reply)).await;
        let deleted = if stage == CreationStage::Absent {
            Ok(false)
        } else {
            let session = entry.session();
            let name = entry.name.as_ref();
            self.backend.delete(session, name, entry.token, stage.number()).await
        };
        // If the wait above has timed out, exactly that may have happened, so the entry is deleted again later.
        if deleted.is_ok() && stage != CreationStage::InFlight {
            lock(&self.entries).remove(&entry.token);
        } else {
            entry.delete_at(entry.due_within(delay).max(now() + DELETE_RETRY_DELAY));
        }
        match deleted {
            // As a success, this would let a shutdown end before the entry appears.
            Ok(false) if stage == CreationStage::InFlight => Err(StoreError::no_reply()),
            deleted => deleted,
        }
    }

    /// Deletes the entries whose time is up, and reports each failure. A failure schedules the next attempt.
    pub(super) async fn delete_overdue(&self, report: impl Fn(StoreError)) {
        let report = &report;
        let now = now();
        let overdue: Vec<_> = lock(&self.entries)
            .values()
            .filter(|entry| entry.give_up_if_overdue(now))
            .cloned()
            .collect();
        let deletions =
            stream::iter(overdue).for_each_concurrent(MAX_DELETIONS, |entry| async move {
                if let Err(error) = self.delete(&entry).await {
                    report(error);
                }
            });
        deletions.await;
    }

    /// Deletes the entries that the server lists for a session, in `names`, but that are not registered.
    pub(super) async fn delete_strays(
        &self,
        session: &Session<B::Handle>,
        mut names: HashSet<String>,
    ) -> Result<(), StoreError> {
        for entry in lock(&self.entries).values() {
            if std::ptr::eq(Arc::as_ptr(entry.session()), session) {
                names.remove(entry.name.as_ref());
            }
        }
        let deletions = names.into_iter().map(|name| async move {
            // The list may be out of date, and etcd's names are reused. By now, the name may belong to a new claim that
            // holds the lock. So the token decides, not the name.
            match self.backend.find(session, &name).await? {
                Some((token, number)) if self.entry(&token).is_none() => {
                    self.backend.delete(session, &name, token, Some(number)).await.map(drop)
                }
                _ => Ok(()),
            }
        });
        try_join_all(deletions).await.map(drop)
    }
}

impl<B: SessionBackend> Entry<B> {
    pub fn session(&self) -> &Arc<Session<B::Handle>> {
        &self.reservation.session
    }

    /// Keeps the entry for `ttl` from now, and returns whether it is kept. A scheduled deletion stands: the late reply
    /// to a renewal must not revive an entry that was released meanwhile.
    fn hold_for(&self, ttl: Duration) -> bool {
        let mut state = lock(&self.state);
        let is_kept = !matches!(*state, EntryState::DeleteAt(_));
        if is_kept {
            *state = EntryState::HeldUntil(now() + ttl);
        }
        is_kept
    }

    /// Schedules the deletion of the entry in the background.
    pub(super) fn delete_at(&self, at: Instant) {
        *lock(&self.state) = EntryState::DeleteAt(at);
    }

    /// Returns when `delay` is over or the entry's time is up, whichever comes first. A release that postponed the
    /// deletion beyond that would keep the lock for longer than its ttl.
    pub(super) fn due_within(&self, delay: Duration) -> Instant {
        lock(&self.state).due().min(now() + delay)
    }

    fn note_poll(&self) {
        if let EntryState::WaitingUntil(until) = &mut *lock(&self.state) {
            *until = now() + self.reservation.ttl;
        }
    }

    fn is_waiting(&self) -> bool {
        matches!(*lock(&self.state), EntryState::WaitingUntil(_))
    }

    /// Returns whether the entry's time is up, and makes its deletion final if so. Both happen under one mutex, or the
    /// claim could be granted between the check and the deletion, and its body would run beside the next holder.
    fn give_up_if_overdue(&self, now: Instant) -> bool {
        let mut state = lock(&self.state);
        let at = state.due();
        if at <= now {
            *state = EntryState::DeleteAt(at);
        }
        at <= now
    }
}

impl<B: SessionBackend> PendingEntry<'_, B> {
    /// Grants the lock, after a request sent at `sent` has shown that the entry holds it. `created` is the number of
    /// the transaction that created the entry.
    pub fn grant(
        &self,
        claim: &Claim,
        sent: Instant,
        created: i64,
    ) -> Result<Acquired, StoreError> {
        let session = self.entry.session();
        if session.has_ended() {
            return Err(session_ended());
        }
        // The call has hung since that request, and its entry was given up. The lock may have another holder by now. As
        // after a disconnect, the manager repeats even a call without `wait` once.
        if !self.entry.hold_for(claim.ttl) {
            return Err(StoreError::disconnected("the call was not polled for a whole ttl"));
        }
        // The manager counts the ttl from `sent`, but the server counts from the last refresh of the session. If the
        // session could end first, the grant is dated back. Otherwise, the body could run on after the lock is gone.
        let latest = now().checked_sub(session.shortfall(claim.ttl)).ok_or_else(session_ended)?;
        let fence = fence(created, claim.limit);
        Ok(Acquired::Granted { sent: sent.min(latest), fence, contended: false })
    }
}

impl<B: SessionBackend> Drop for PendingEntry<'_, B> {
    fn drop(&mut self) {
        if self.entry.creation.withdraw() == CreationStage::Absent {
            lock(&self.sessions.entries).remove(&self.entry.token);
        } else if self.entry.is_waiting() {
            // The manager usually releases an abandoned claim at once. The delay lets that release go first, so that
            // the entry is not deleted twice.
            self.entry.delete_at(now() + DELETE_RETRY_DELAY);
        }
    }
}
