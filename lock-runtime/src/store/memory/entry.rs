//! [`LockEntry`]: the holders, the queue and the record of one key in memory.
//!
//! Whichever request makes room also hands the lock over: it turns the first waiters into holders, and notifies
//! them. The lock is therefore never free while a waiter fits in, and a newcomer cannot overtake the queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use contract::internal::{TokenExt as _, now};
use contract::{Claim, Holder, Limit, Owned, Record, RecordValue, Release, Token};
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(super) struct LockEntry {
    holders: Vec<Grant>,
    /// The token of the group that the holders form; `None` for a plain holder.
    group: Option<Token>,
    /// In order of arrival.
    waiters: VecDeque<Waiter>,
    /// When the record of `once` expires.
    pub(super) done_until: Option<Instant>,
    /// The value of that record.
    pub(super) value: Option<RecordValue>,
}

#[derive(Debug)]
struct Grant {
    token: Token,
    limit: Limit,
    until: Instant,
}

#[derive(Debug)]
struct Waiter {
    token: Token,
    limit: Limit,
    ttl: Duration,
    /// When the waiter loses its position: a ttl after its next poll was due. Otherwise, each waiter that is no longer
    /// polled would be handed the lock in its turn, and keep it for a ttl.
    expires_at: Instant,
    /// Notified when the waiter has been handed the lock, or has to poll earlier than it has planned.
    wake: Arc<Notify>,
}

impl LockEntry {
    /// Takes the lock, or joins the queue if `wake` is given. A repeated request keeps its position. Returns
    /// when the first lease ends, or `None` if the claim is granted.
    pub(super) fn request(&mut self, claim: &Claim, wake: Option<&Arc<Notify>>) -> Option<Instant> {
        let &Claim { token, limit, ttl, .. } = claim;
        self.hand_over();
        // A waiter that was handed the lock finds itself among the holders. Its lease starts afresh, because the
        // caller counts the ttl from this poll, not from the hand-over.
        if self.renew(token, ttl) == Owned::Yes
            || self.waiters.is_empty() && self.admit(token, limit, ttl)
        {
            return None;
        }
        let first_end = self.first_end();
        let poll_at = first_end.into_iter().chain(claim.wait_until).min().unwrap_or_else(now);
        let expires_at = poll_at + ttl;
        match (wake, self.waiters.iter_mut().find(|waiter| waiter.token == token)) {
            (None, _) => self.leave(token),
            (Some(_), Some(waiter)) => waiter.expires_at = expires_at,
            (Some(wake), None) => {
                let wake = Arc::clone(wake);
                self.waiters.push_back(Waiter { token, limit, ttl, expires_at, wake });
            }
        }
        first_end
    }

    pub(super) fn renew(&mut self, token: Token, ttl: Duration) -> Owned {
        let now = now();
        let held = self.holders.iter_mut().find(|held| held.token == token && held.until > now);
        held.map(|held| held.until = now + ttl).is_some().into()
    }

    pub(super) fn release(&mut self, release: &Release) -> Owned {
        let expected = self.first_end();
        let owned = if self.group == Some(release.token) {
            // The token of a group revokes all its members.
            self.holders.drain(..).any(|held| held.until > now()).into()
        } else {
            // A release is a renewal for the rest of `min_hold`, which is usually no time at all.
            self.renew(release.token, release.keep().unwrap_or_default())
        };
        self.waiters.retain(|waiter| waiter.token != release.token);
        self.admit_waiters(expected);
        owned
    }

    /// Removes a waiter. The next one may fit in at once, such as a reader behind a writer that has given up.
    pub(super) fn leave(&mut self, token: Token) {
        self.waiters.retain(|waiter| waiter.token != token);
        self.hand_over();
    }

    pub(super) fn holder(&self) -> Option<Holder> {
        let last = self.live().max_by_key(|held| held.until)?;
        Some(Holder::new(self.group.unwrap_or(last.token).to_string(), Some(last.until - now())))
    }

    pub(super) fn members(&self) -> Vec<Holder> {
        let member = |held: &Grant| {
            Holder::new(held.token.to_string(), Some(held.until - now())).with_limit(held.limit)
        };
        self.live().filter(|held| held.limit != Limit::ONE).map(member).collect()
    }

    pub(super) fn waiters(&self) -> Vec<Box<str>> {
        self.waiters.iter().map(|waiter| waiter.token.to_string().into()).collect()
    }

    pub(super) fn record(&self) -> Option<Record> {
        let left = self.done_until? - now();
        (!left.is_zero()).then(|| Record::new(left, self.value.clone()))
    }

    /// Whether the entry still has a waiter, a holder or a record.
    pub(super) fn is_needed(&self) -> bool {
        !self.waiters.is_empty() || self.live().next().is_some() || self.record().is_some()
    }

    fn hand_over(&mut self) {
        self.admit_waiters(self.first_end());
    }

    /// Drops the leases that are over, and admits the waiters that fit. It skips those that have lost their positions.
    ///
    /// The remaining waiters plan to poll at `expected`. If a lease now ends before that, they would oversleep its
    /// end, so they are notified: all of them, because the task of the first one may be blocked.
    fn admit_waiters(&mut self, expected: Option<Instant>) {
        let now = now();
        self.holders.retain(|held| held.until > now);
        while let Some(&Waiter { token, limit, ttl, expires_at, .. }) = self.waiters.front()
            && (expires_at <= now || self.admit(token, limit, ttl))
            && let Some(waiter) = self.waiters.pop_front()
        {
            waiter.wake.notify_one();
        }
        if self.first_end() < expected {
            for waiter in &mut self.waiters {
                waiter.expires_at = waiter.expires_at.min(now + waiter.ttl);
                waiter.wake.notify_one();
            }
        }
    }

    /// Adds a holder if all limits allow it, and returns whether they do.
    fn admit(&mut self, token: Token, limit: Limit, ttl: Duration) -> bool {
        match self.holders.iter().map(|held| held.limit).min() {
            None => {
                self.group = (limit != Limit::ONE).then(|| token.of_group());
                self.holders.reserve_exact(1); // most locks never have a second holder
            }
            Some(smallest) if limit.admits(self.holders.len(), smallest) => {}
            Some(_) => return false,
        }
        self.holders.push(Grant { token, limit, until: now() + ttl });
        true
    }

    fn live(&self) -> impl Iterator<Item = &Grant> {
        let now = now();
        self.holders.iter().filter(move |held| held.until > now)
    }

    fn first_end(&self) -> Option<Instant> {
        self.holders.iter().map(|held| held.until).min()
    }
}
