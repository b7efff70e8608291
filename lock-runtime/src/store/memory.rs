//! `memory://`: locks of one process, for tests and local runs.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::future::ready;
use std::mem;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::Notify;
use tokio::time::timeout_at;

use super::{
    Acquired, BoxFuture, Claim, Holder, Owned, Release, Renewal, Report, Store, StoreError,
};
use crate::clock::{now, runtime_with_timers};
use crate::fence::Fence;
use crate::key::Key;
use crate::sync::lock;
use crate::token::Token;

/// Keeps locks in the memory of this process, each with a fair queue, on the clock of Tokio's timers.
#[derive(Debug, Default)]
pub(crate) struct MemoryStore(Mutex<Locks>);

#[derive(Debug, Default)]
struct Locks {
    by_key: HashMap<Key, Lock>,
    /// How many entries there may be before unused ones are removed.
    sweep_at: usize,
    last_fence: u64,
}

#[derive(Debug, Default)]
struct Lock {
    held: Option<Held>,
    /// In order of arrival.
    waiters: VecDeque<Waiter>,
}

#[derive(Debug, Clone, Copy)]
struct Held {
    by: Token,
    until: Instant,
}

#[derive(Debug)]
struct Waiter {
    token: Token,
    ttl: Duration,
    /// Notified when it holds the lock, and when the lock may be free earlier.
    wake: Arc<Notify>,
}

/// The reply to a request for a lock.
enum Reply {
    Granted(Fence),
    Busy(Held),
    /// In the queue. The waiter polls again at `poll_at`, when the lease ends, or when it is notified.
    Queued {
        poll_at: Instant,
    },
}

impl Lock {
    fn held(&self) -> Option<Held> {
        self.held.filter(|held| held.until > now())
    }

    fn is_held_by(&self, token: Token) -> bool {
        self.held().is_some_and(|held| held.by == token)
    }

    fn is_needed(&self) -> bool {
        self.held().is_some() || !self.waiters.is_empty()
    }

    /// Takes the lock, or joins the queue if `waiter` is given. A repeated request keeps its place.
    fn request(&mut self, claim: &Claim, waiter: Option<&Arc<Notify>>) -> Option<Held> {
        self.hand_over_if_free();
        if self.held.is_none() || self.is_held_by(claim.token) {
            self.hold(Some(Held { by: claim.token, until: now() + claim.ttl }));
            return None;
        }
        match waiter {
            None => self.leave(claim.token),
            Some(_) if self.waiters.iter().any(|waiter| waiter.token == claim.token) => {}
            Some(wake) => {
                let (token, ttl, wake) = (claim.token, claim.ttl, Arc::clone(wake));
                self.waiters.push_back(Waiter { token, ttl, wake });
            }
        }
        self.held
    }

    /// Hands the lock over to the first waiter, if there is one and the lock is free.
    fn hand_over_if_free(&mut self) {
        if self.held().is_none() {
            self.hand_over();
        }
    }

    fn hand_over(&mut self) {
        let next = self.waiters.pop_front().map(|Waiter { token, ttl, wake }| {
            wake.notify_one();
            Held { by: token, until: now() + ttl }
        });
        self.hold(next);
    }

    /// Sets the holder. If the lock may now be free earlier than expected, all waiters are notified, because the first
    /// one may not be polled.
    fn hold(&mut self, held: Option<Held>) {
        let expected = mem::replace(&mut self.held, held).map(|held| held.until);
        if held.map(|held| held.until) < expected {
            self.waiters.iter().for_each(|waiter| waiter.wake.notify_one());
        }
    }

    fn leave(&mut self, token: Token) {
        self.waiters.retain(|waiter| waiter.token != token);
    }

    fn renew(&mut self, token: Token, ttl: Duration) -> Owned {
        if !self.is_held_by(token) {
            return Owned::No;
        }
        self.held = Some(Held { by: token, until: now() + ttl });
        Owned::Yes
    }

    fn release(&mut self, release: &Release) -> Owned {
        let token = release.token;
        if !self.is_held_by(token) {
            self.leave(token);
            return Owned::No;
        }
        match release.keep() {
            Some(keep) => self.hold(Some(Held { by: token, until: now() + keep })),
            None => self.hand_over(),
        }
        Owned::Yes
    }
}

impl Locks {
    fn request(&mut self, claim: &Claim, waiter: Option<&Arc<Notify>>) -> Reply {
        if self.by_key.len() >= self.sweep_at {
            self.by_key.retain(|_, lock| lock.is_needed());
            self.sweep_at = self.by_key.len() * 2 + 64;
        }
        let lock = self.by_key.entry(claim.key.clone()).or_default();
        match lock.request(claim, waiter) {
            None => Reply::Granted(self.next_fence()),
            Some(held) if waiter.is_none() => Reply::Busy(held),
            // All waiters poll then, because the runtime of the first one may be blocked.
            Some(held) => Reply::Queued { poll_at: held.until },
        }
    }

    /// Starts from the current time, as Redis does, so that fences grow from one run of a program
    /// to the next.
    fn next_fence(&mut self) -> Fence {
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let time = time.as_micros().try_into().unwrap_or(u64::MAX);
        self.last_fence = time.max(self.last_fence.saturating_add(1));
        Fence::new(self.last_fence)
    }

    fn release(&mut self, release: &Release) -> Owned {
        let Some(lock) = self.by_key.get_mut(&release.key) else { return Owned::No };
        let owned = lock.release(release);
        if !lock.is_needed() {
            self.by_key.remove(&release.key);
        }
        owned
    }
}

impl MemoryStore {
    /// Returns the store with this name, which all managers of the process that use the name share.
    pub(crate) fn named(name: &str) -> Arc<Self> {
        static NAMED: Mutex<BTreeMap<String, Weak<MemoryStore>>> = Mutex::new(BTreeMap::new());
        let mut named = lock(&NAMED);
        named.retain(|_, store| store.strong_count() > 0);
        if let Some(store) = named.get(name).and_then(Weak::upgrade) {
            return store;
        }
        let store = Arc::<Self>::default();
        named.insert(name.to_owned(), Arc::downgrade(&store));
        store
    }

    /// Returns the holder of a lock.
    pub(crate) fn look_up(&self, key: &Key) -> Option<Holder> {
        let Held { by, until } = lock(&self.0).by_key.get(key).and_then(Lock::held)?;
        Some(Holder::new(by.to_string(), Some(until - now())))
    }

    /// Returns the tokens of those that wait for a lock, in order.
    pub(crate) fn queue(&self, key: &Key) -> Vec<Box<str>> {
        let locks = lock(&self.0);
        let waiters = locks.by_key.get(key).into_iter().flat_map(|lock| &lock.waiters);
        waiters.map(|waiter| waiter.token.to_string().into()).collect()
    }

    /// Renews one lease.
    pub(crate) fn renew_one(&self, lease: &Renewal) -> Owned {
        let Renewal { key, token, ttl, .. } = lease;
        let renew = |lock: &mut Lock| lock.renew(*token, *ttl);
        lock(&self.0).by_key.get_mut(key).map_or(Owned::No, renew)
    }

    /// Takes a lock away from its holder, and returns whether it had one.
    #[cfg(feature = "test-util")]
    pub(crate) fn revoke(&self, key: &Key) -> bool {
        let mut locks = lock(&self.0);
        let holder = locks.by_key.get(key).and_then(Lock::held);
        holder.is_some_and(|Held { by: token, .. }| {
            locks.release(&Release::new(key.clone(), token, super::Standing::Revoked)) == Owned::Yes
        })
    }

    async fn take(&self, claim: &Claim) -> Result<Acquired, StoreError> {
        let wake = Arc::new(Notify::new());
        let mut place = None;
        loop {
            let sent = now();
            let waits = claim.wait_until.is_none_or(|until| sent < until);
            let poll_at = match lock(&self.0).request(claim, waits.then_some(&wake)) {
                Reply::Granted(fence) => {
                    return Ok(Acquired::Granted { sent, fence: Some(fence), contended: false });
                }
                Reply::Busy(Held { by, until }) => {
                    let (holder, expires_in) = (Some(by.to_string().into()), Some(until - sent));
                    return Ok(Acquired::Busy { holder, expires_in });
                }
                Reply::Queued { poll_at } => poll_at,
            };
            place.get_or_insert_with(|| Place { store: self, claim });
            claim.note_reply();
            runtime_with_timers().map_err(|why| StoreError::Refused(why.into()))?;
            let until = claim.wait_until.map_or(poll_at, |until| until.min(poll_at));
            let _ = timeout_at(until.into(), wake.notified()).await;
        }
    }
}

/// A place in the queue of a lock, which ends with the request.
struct Place<'a> {
    store: &'a MemoryStore,
    claim: &'a Claim,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let Self { store, claim } = self;
        if let Some(queued) = lock(&store.0).by_key.get_mut(&claim.key) {
            queued.leave(claim.token);
        }
    }
}

impl Store for MemoryStore {
    fn name(&self) -> &'static str {
        "memory://"
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>> {
        Box::pin(self.take(claim))
    }

    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
        for (index, lease) in leases.iter().enumerate() {
            report(index, Ok(self.renew_one(lease)));
        }
        Box::pin(ready(()))
    }

    fn release<'a>(&'a self, release: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>> {
        Box::pin(ready(Ok(lock(&self.0).release(release))))
    }

    fn holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>> {
        Box::pin(ready(Ok(self.look_up(key))))
    }

    fn waiters<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<Box<str>>, StoreError>> {
        Box::pin(ready(Ok(self.queue(key))))
    }

    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>> {
        let locks = lock(&self.0);
        let found = locks.by_key.keys().filter(|key| key.as_str().starts_with(prefix));
        Box::pin(ready(Ok(found.cloned().collect())))
    }
}
