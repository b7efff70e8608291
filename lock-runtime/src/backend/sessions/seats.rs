//! [`Seats`]: which session an entry gets.

use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::backend::Backend;
use super::session::Session;
use crate::backend::remote::single_flight::SingleFlight;
use crate::store::StoreError;
use crate::sync::lock;

/// How many bytes the names in one session may have. ZooKeeper ends a session with one transaction that contains
/// all of them, and a server cannot start if its log has one of more than 1 MB (ZOOKEEPER-4306).
pub(in crate::backend) const CAPACITY: usize = 400_000;
/// How long it may take to begin a session, in timeouts.
const MAX_BEGIN: u32 = 5;

type Shared<B> = Arc<Session<<B as Backend>::Handle>>;

/// Distributes entries over sessions.
#[derive(Debug)]
pub(super) struct Seats<B: Backend> {
    slots: Mutex<Vec<Arc<Slot<B>>>>,
    /// The sessions that the upkeep does not know yet.
    begun: Arc<Mutex<Vec<Shared<B>>>>,
}

/// The capacity of one session. It is reserved before the session has begun, so that a burst cannot exceed it.
#[derive(Debug)]
struct Slot<B: Backend> {
    ttl: Duration,
    free: Arc<Semaphore>,
    session: SingleFlight<Shared<B>>,
}

/// A part of the capacity of a session, which is kept alive for as long as this exists.
#[derive(Debug)]
pub(in crate::backend) struct Seat<B: Backend> {
    pub(in crate::backend) session: Shared<B>,
    _reserved: OwnedSemaphorePermit,
}

impl<B: Backend> Default for Seats<B> {
    fn default() -> Self {
        Self { slots: Mutex::default(), begun: Arc::default() }
    }
}

impl<B: Backend> Seats<B> {
    pub(super) async fn reserve(
        &self,
        backend: &Arc<B>,
        ttl: Duration,
        size: usize,
    ) -> Result<Seat<B>, StoreError> {
        let ttl = Duration::from_secs(ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0));
        let (slot, reserved) = self.slot(ttl, size);
        let begin = || {
            let (backend, begun) = (Arc::clone(backend), Arc::clone(&self.begun));
            async move {
                let session = Arc::new(backend.begin(ttl).await?);
                lock(&begun).push(Arc::clone(&session));
                Ok(session)
            }
        };
        let session = match slot.session.value().filter(|session| session.is_fresh()) {
            Some(session) => session,
            None => slot.session.run(backend.timeout() * MAX_BEGIN, begin).await?,
        };
        session.add_user();
        Ok(Seat { session, _reserved: reserved })
    }

    /// Reserves capacity in the first slot that has enough, or in a new one.
    fn slot(&self, ttl: Duration, size: usize) -> (Arc<Slot<B>>, OwnedSemaphorePermit) {
        let size = size.min(CAPACITY).try_into().unwrap_or_default();
        let mut slots = lock(&self.slots);
        loop {
            for slot in slots.iter().filter(|slot| slot.ttl == ttl) {
                if let Ok(reserved) = Arc::clone(&slot.free).try_acquire_many_owned(size) {
                    return (Arc::clone(slot), reserved);
                }
            }
            let free = Arc::new(Semaphore::new(CAPACITY));
            slots.push(Arc::new(Slot { ttl, free, session: SingleFlight::default() }));
        }
    }

    pub(super) fn ttl_in_use(&self) -> Option<Duration> {
        let slots = lock(&self.slots);
        slots.iter().find_map(|slot| slot.session.value()?.is_fresh().then_some(slot.ttl))
    }

    /// Returns the sessions that have begun since the last call.
    pub(super) fn take_begun(&self) -> Vec<Shared<B>> {
        mem::take(&mut lock(&self.begun))
    }

    /// Drops the sessions that have ended, unless a caller is about to replace them.
    pub(super) fn drop_ended(&self) {
        lock(&self.slots).retain(|slot| {
            let has_ended = slot.session.value().is_some_and(|session| session.has_ended());
            !has_ended || slot.free.available_permits() < CAPACITY
        });
    }
}

impl<B: Backend> Drop for Seat<B> {
    fn drop(&mut self) {
        self.session.remove_user();
    }
}
