//! [`Leases`]: keeps the keys of a session alive, and moves them to a new lease after each election.
//!
//! Only etcd's leader knows when a lease was last refreshed. A leader that hangs is replaced, and the refreshes then go
//! to its successor. When the former leader wakes up, all leases that it knows seem to have expired, and it may revoke
//! them before it notices the election. Their locks would pass to other holders while the bodies still run.
//!
//! The former leader does not know the leases that were created after the election. So the session takes these steps:
//!
//! 1. A refresh sees that the *term*, the number that etcd gives each election, has changed since the lease was created.
//! 2. [`Leases::move_keys`] creates a new lease, and attaches each key to it. A key keeps its create revision, and
//!    with it the lock, the fence and the position in the queue.
//! 3. Refreshes keep the old lease alive until it is empty, so a move that fails or takes long loses no lock.

use std::collections::HashSet;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, lock};
use futures_util::future::try_join_all;
use tokio::sync::{Notify, Semaphore};
use transport::Lane;

use super::client::{Client, random_lease_id};
use super::messages::{LeaseResponse, RangeRequest};

/// With this many old leases, a session has to finish its move before it gets another lease.
const MAX_OLD_LEASES: usize = 2;

/// The leases of one session. It has more than one only after an election.
#[derive(Debug)]
pub(super) struct Leases {
    /// The key whose deletion shows that the session has ended.
    pub(super) marker: String,
    /// The time to live of each lease, in seconds.
    ttl: i64,
    state: Mutex<State>,
    /// Notified by each refresh that finds work for [`Leases::move_keys`].
    pub(super) move_needed: Notify,
    /// Notified when an attempt to move the keys has ended.
    pub(super) move_ended: Notify,
}

#[derive(Debug)]
struct State {
    /// The lease for new keys.
    current: Arc<Lease>,
    /// The old leases, oldest first, which are kept alive until they are empty. While a new lease is being created, it
    /// is listed here too, at the end.
    others: Vec<Arc<Lease>>,
}

/// A lease of etcd. A claim keeps a reference while it creates its key, so that the lease is not taken for empty.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) id: i64,
    /// The last term that was seen before the lease was requested. The term in the reply could be too new: a leader may
    /// create the lease and then hang, and the follower replies after the election.
    term: u64,
    /// The term that the last refresh of this lease has seen.
    seen_term: AtomicU64,
}

impl Lease {
    fn new(id: i64, term: u64) -> Arc<Self> {
        Arc::new(Self { id, term, seen_term: AtomicU64::new(term) })
    }
}

impl Leases {
    pub(super) fn new(marker: String, granted: &LeaseResponse, term: u64) -> Self {
        let current = Lease::new(granted.id, term);
        Self {
            marker,
            ttl: granted.ttl,
            state: Mutex::new(State { current, others: Vec::new() }),
            move_needed: Notify::new(),
            move_ended: Notify::new(),
        }
    }

    /// Returns the lease for a new key.
    pub(super) fn current(&self) -> Arc<Lease> {
        Arc::clone(&lock(&self.state).current)
    }

    /// Prolongs all leases, and lists their keys. Returns `None` if the session has ended.
    ///
    /// A keep-alive alone proves too little. Old versions of etcd confirm it for a lease that was revoked, and a leader
    /// that has lost its majority goes on confirming for a while. So the marker is read as well, which needs a
    /// majority. The lists of keys then show which entries still exist.
    pub(super) async fn refresh(&self, client: &Client) -> Result<Option<Refreshed>, StoreError> {
        let (current, others): (Arc<Lease>, Vec<i64>) = {
            let state = lock(&self.state);
            (Arc::clone(&state.current), state.others.iter().map(|lease| lease.id).collect())
        };
        // The current lease is listed last. Otherwise, a key that moves meanwhile could be missing from both lists.
        let (is_alive, mut keys) =
            tokio::try_join!(client.keep_alive(current.id), refresh_others(client, &others))?;
        let lease_is_gone = || {
            if others.is_empty() && self.current().id == current.id {
                return Ok(None);
            }
            // During a move, a missing lease does not prove that the session has ended. Its keys may have moved to a
            // newer lease, or a follower may have applied its creation before the leader. The next refresh or move
            // shows whether the session has ended.
            self.move_needed.notify_one();
            Err(StoreError::unknown("a lease was not found while the session moved to a new one"))
        };
        if !is_alive {
            return lease_is_gone();
        }
        let read = client.range(Lane::Renewal, RangeRequest::one(&self.marker));
        let (listed, found) = tokio::try_join!(client.keys_of(current.id), read)?;
        let Some(marker) = found.kvs.first() else { return Ok(None) };
        let Some(listed) = listed else { return lease_is_gone() };
        keys.extend(listed);
        // If a move has begun during this refresh, some keys may be on its new lease, and would be reported as lost.
        let newest = self.current().id;
        if newest != current.id {
            keys.extend(client.keys_of(newest).await?.unwrap_or_default());
        }

        let term = found.header.unwrap_or_default().term;
        current.seen_term.store(term, Ordering::Relaxed);
        // Any change counts, because a restore from a backup resets the term.
        let is_outdated = term != current.term;
        if is_outdated || !others.is_empty() {
            self.move_needed.notify_one();
        }
        let keys = keys.into_iter().filter_map(|key| String::from_utf8(key).ok());
        Ok(Some(Refreshed {
            entries: keys.filter(|key| *key != self.marker).collect(),
            is_at_risk: is_outdated || marker.lease != current.id,
            term,
        }))
    }

    /// Replaces an outdated lease, and moves all keys to the current one. Each key except the marker takes one of the
    /// `permits` while it moves. After a failure, the next call continues where this one has stopped.
    pub(super) async fn move_keys(
        &self,
        client: &Client,
        permits: &Semaphore,
    ) -> Result<(), StoreError> {
        let term = self.current().seen_term.load(Ordering::Relaxed);
        if term != self.current().term {
            // Each further lease costs every refresh a round trip, so they must not pile up while moves fail. At the
            // limit, empty the old leases first. Their keys then move twice: to the current lease, which is outdated
            // too, and on to its replacement.
            if lock(&self.state).others.len() >= MAX_OLD_LEASES {
                self.empty_others(client, permits).await?;
            }
            self.replace_current(client, term).await?;
        }
        self.empty_others(client, permits).await
    }

    /// Moves the keys of all other leases to the current one, and forgets the leases that it finds empty.
    async fn empty_others(&self, client: &Client, permits: &Semaphore) -> Result<(), StoreError> {
        let target = self.current().id;
        let describe = |lease: &Arc<Lease>| (lease.id, Arc::strong_count(lease) > 1);
        let others: Vec<(i64, bool)> = lock(&self.state).others.iter().map(describe).collect();
        let mut marker_lease = None;
        for (source, is_in_use) in others {
            let mut keys = client.keys_of(source).await?.unwrap_or_default();
            if keys.is_empty() && !is_in_use {
                lock(&self.state).others.retain(|lease| lease.id != source);
            }
            if let Some(marker) = keys.iter().position(|key| key == self.marker.as_bytes()) {
                marker_lease = Some((keys.swap_remove(marker), source));
            }
            let move_key = |key| async move {
                let _permit = permits.acquire().await;
                client.move_key(key, source, target).await
            };
            try_join_all(keys.into_iter().map(move_key)).await?;
        }
        // The marker moves last. If the old lease is revoked before that, its holders still learn of it at once.
        if let Some((marker, source)) = marker_lease {
            client.move_key(marker, source, target).await?;
        }
        Ok(())
    }

    async fn replace_current(&self, client: &Client, term: u64) -> Result<(), StoreError> {
        // Register the new lease before requesting it, so that refreshes prolong it even while the reply is late.
        // Otherwise, it could expire before the deadlines that holders got from refreshes of the old lease.
        let id = random_lease_id()?;
        lock(&self.state).others.push(Lease::new(id, term));
        let granted = client.grant(Lane::Renewal, id, self.ttl).await;
        let mut state = lock(&self.state);
        state.others.retain(|lease| lease.id != id);
        let old = mem::replace(&mut state.current, Lease::new(granted?.id, term));
        state.others.push(old);
        Ok(())
    }
}

/// What a refresh has found.
pub(super) struct Refreshed {
    /// The keys of the session, without its marker.
    pub(super) entries: HashSet<String>,
    /// Whether some keys still have a lease that a former leader knows.
    pub(super) is_at_risk: bool,
    pub(super) term: u64,
}

/// Prolongs leases, and returns the keys of those that exist.
async fn refresh_others(client: &Client, leases: &[i64]) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut keys = Vec::new();
    for &id in leases {
        if let (true, Some(listed)) = tokio::try_join!(client.keep_alive(id), client.keys_of(id))? {
            keys.extend(listed);
        }
    }
    Ok(keys)
}
