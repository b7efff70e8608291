//! [`Entry`]: a key of etcd or a node of ZooKeeper that belongs to this manager, and when to delete it.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::backend::Backend;
use super::creation::Creation;
use super::seats::Seat;
use super::session::Session;
use crate::clock::now;
use crate::sync::lock;
use crate::token::Token;

/// What one claim has in the queue of its lock.
#[derive(Debug)]
pub(in crate::backend) struct Entry<B: Backend> {
    pub(in crate::backend) token: Token,
    pub(in crate::backend) name: B::Name,
    pub(in crate::backend) creation: Creation,
    seat: Seat<B>,
    term: Mutex<Term>,
}

#[derive(Debug)]
enum Term {
    Waiting,
    /// It holds the lock until then, unless it is renewed.
    Held(Instant),
    /// It is deleted then.
    Ending(Instant),
}

impl<B: Backend> Entry<B> {
    pub(super) fn new(token: Token, name: B::Name, seat: Seat<B>) -> Self {
        Self { token, name, creation: Creation::default(), seat, term: Mutex::new(Term::Waiting) }
    }

    pub(in crate::backend) fn session(&self) -> &Arc<Session<B::Handle>> {
        &self.seat.session
    }

    /// Keeps the entry for `ttl` from now, unless it is ending. Returns whether it is kept.
    pub(super) fn hold_for(&self, ttl: Duration) -> bool {
        let mut term = lock(&self.term);
        let is_kept = !matches!(*term, Term::Ending(_));
        if is_kept {
            *term = Term::Held(now() + ttl);
        }
        is_kept
    }

    /// Sets when the upkeep deletes the entry. A late renewal does not change that.
    pub(in crate::backend) fn end_at(&self, at: Instant) {
        *lock(&self.term) = Term::Ending(at);
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(*lock(&self.term), Term::Waiting)
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        matches!(*lock(&self.term), Term::Held(until) | Term::Ending(until) if until <= now)
    }
}
