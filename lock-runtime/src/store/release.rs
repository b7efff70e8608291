//! [`Release`]: a lock to release, and what is known about its token.

use std::time::{Duration, Instant};

use super::limit::Limit;
use crate::clock::now;
use crate::key::Key;
use crate::token::Token;

/// A lock to release.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Release {
    /// The lock.
    pub key: Key,
    /// Its holder.
    pub token: Token,
    /// Until when the key stays taken, for `min_hold`.
    pub keep_until: Option<Instant>,
    /// What is known about the token.
    pub standing: Standing,
    /// The limit of its claim; one for the token of a group.
    pub limit: Limit,
}

/// What a client knows about a token that it releases. A store may release in different ways, but each
/// way has to be right for every token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Standing {
    /// It was granted the lock, and no other client was seen waiting.
    Uncontended,
    /// It was granted the lock, and other clients wait.
    Contended,
    /// Its claim was abandoned: it may hold the lock, wait for it, or neither.
    Abandoned,
    /// Its lock is taken away from it. This also ends the time for which a released lock is kept.
    Revoked,
}

impl Release {
    /// A release that frees the key at once.
    pub(crate) fn new(key: Key, token: Token, standing: Standing) -> Self {
        Self { key, token, keep_until: None, standing, limit: Limit::ONE }
    }

    /// How long from now the key stays taken, if at all.
    #[must_use]
    pub fn keep(&self) -> Option<Duration> {
        let keep = self.keep_until?.saturating_duration_since(now());
        (!keep.is_zero()).then_some(keep)
    }
}
