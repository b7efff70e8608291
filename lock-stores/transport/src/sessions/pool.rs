//! [`SessionPool`]: which session an entry gets, and when a new session begins.
//!
//! Entries with the same ttl share a session until their names fill its [`CAPACITY`]. The pool keeps a *slot* for each
//! session, and the capacity belongs to the slot. A claim reserves its share first, and only then waits for the
//! session to begin. So a burst of claims spreads over enough sessions, although none of them exists yet.

use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use contract::StoreError;
use contract::internal::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::session::{Session, SessionBackend};
use crate::latency::Purpose;
use crate::single_flight::SingleFlight;

/// How many bytes the names in one session may have. ZooKeeper ends a session with one transaction that contains
/// all of them, and a server cannot start if its log has one of more than 1 MB (ZOOKEEPER-4306).
pub const CAPACITY: usize = 400_000;

type SessionOf<B> = Arc<Session<<B as SessionBackend>::Handle>>;

/// Distributes entries over sessions.
#[derive(Debug)]
pub struct SessionPool<B: SessionBackend> {
    slots: Mutex<Vec<Arc<SessionSlot<B>>>>,
    /// The sessions that have begun, but that the manager's thread does not keep alive yet.
    new_sessions: Arc<Mutex<Vec<SessionOf<B>>>>,
}

/// The capacity of one session, and the session once it has begun. A session that is no longer fresh is replaced.
#[derive(Debug)]
struct SessionSlot<B: SessionBackend> {
    ttl: Duration,
    /// One permit for each byte that is not reserved.
    free: Arc<Semaphore>,
    session: SingleFlight<SessionOf<B>>,
}

/// A share of the capacity of a session. The session does not become idle while this exists.
#[derive(Debug)]
pub struct Reservation<B: SessionBackend> {
    pub session: SessionOf<B>,
    /// The ttl of the claim, rounded up to seconds.
    pub(super) ttl: Duration,
    _bytes: OwnedSemaphorePermit,
}

impl<B: SessionBackend> SessionPool<B> {
    pub(super) fn new() -> Self {
        Self { slots: Mutex::default(), new_sessions: Arc::default() }
    }

    /// Reserves `size` bytes in a session for this ttl, and begins the session if necessary.
    pub(super) async fn reserve(
        &self,
        backend: &Arc<B>,
        ttl: Duration,
        size: usize,
    ) -> Result<Reservation<B>, StoreError> {
        // Rounded up to seconds, or an application that computes its ttls would get a session for each lock.
        let ttl = Duration::from_secs(ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0));
        let (slot, bytes) = self.reserve_bytes(ttl, size);
        let begin = || {
            let backend = Arc::clone(backend);
            let new_sessions = Arc::clone(&self.new_sessions);
            async move {
                let session = Arc::new(backend.begin(ttl).await?);
                lock(&new_sessions).push(Arc::clone(&session));
                Ok(session)
            }
        };
        let session = match slot.session.value().filter(|session| session.is_fresh()) {
            Some(session) => session,
            None => slot.session.run(backend.latency().growing(Purpose::SetUp), begin).await?,
        };
        session.add_user();
        Ok(Reservation { session, ttl, _bytes: bytes })
    }

    /// Reserves capacity in the first slot that has enough, or in a new one.
    fn reserve_bytes(
        &self,
        ttl: Duration,
        size: usize,
    ) -> (Arc<SessionSlot<B>>, OwnedSemaphorePermit) {
        // With this bound, any name fits into a new slot, so the loop ends in its second round.
        let size = size.min(CAPACITY).try_into().unwrap_or_default();
        let mut slots = lock(&self.slots);
        loop {
            for slot in slots.iter().filter(|slot| slot.ttl == ttl) {
                if let Ok(bytes) = Arc::clone(&slot.free).try_acquire_many_owned(size) {
                    return (Arc::clone(slot), bytes);
                }
            }
            let free = Arc::new(Semaphore::new(CAPACITY));
            slots.push(Arc::new(SessionSlot { ttl, free, session: SingleFlight::default() }));
        }
    }

    /// Returns a ttl for which there is a fresh session, if there is any.
    pub fn ttl_in_use(&self) -> Option<Duration> {
        let slots = lock(&self.slots);
        slots.iter().find_map(|slot| slot.session.value()?.is_fresh().then_some(slot.ttl))
    }

    /// Returns the sessions that have begun since the last call.
    pub(super) fn take_new(&self) -> Vec<SessionOf<B>> {
        mem::take(&mut lock(&self.new_sessions))
    }

    /// Drops the slots whose sessions have ended, which closes their connections to ZooKeeper. A slot with reserved
    /// bytes stays, because a claim may be about to begin its next session.
    pub(super) fn drop_ended(&self) {
        lock(&self.slots).retain(|slot| {
            let has_ended = slot.session.value().is_some_and(|session| session.has_ended());
            !has_ended || slot.free.available_permits() < CAPACITY
        });
    }
}

impl<B: SessionBackend> Drop for Reservation<B> {
    fn drop(&mut self) {
        self.session.remove_user();
    }
}
