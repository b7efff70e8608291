//! [`Holder`]: what a store knows about the holder of a lock.

use std::time::Duration;

use super::limit::Limit;
use crate::fence::Fence;

/// The holder of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// Its [token](crate::Token), or what another program wrote into the key.
    pub token: Box<str>,
    /// How long until the lock expires if it is not renewed; `None` if it never does, or is [kept](Self::kept_by).
    pub expires_in: Option<Duration>,
    /// The number of its grant, if the store keeps it: PostgreSQL, etcd and ZooKeeper do.
    pub fence: Option<Fence>,
    /// What keeps the lock although its lease is over, such as an open transaction in PostgreSQL. Its end is
    /// then unknown.
    pub kept_by: Option<Box<str>>,
    /// How many holders it allows at a time. Known for the [members](super::Store::members) of a group, and otherwise one.
    pub limit: Limit,
}

impl Holder {
    /// A holder with this token, whose lease ends in `expires_in`.
    pub fn new(token: impl Into<Box<str>>, expires_in: Option<Duration>) -> Self {
        Self { token: token.into(), expires_in, fence: None, kept_by: None, limit: Limit::ONE }
    }

    /// The same holder, with the number of its grant.
    #[must_use]
    pub fn with_fence(self, fence: Option<Fence>) -> Self {
        Self { fence, ..self }
    }

    /// The same holder, as a member of a group.
    #[must_use]
    pub fn with_limit(self, limit: Limit) -> Self {
        Self { limit, ..self }
    }

    /// The same holder, whose lock is kept beyond its lease by `keeper`: a phrase such as "an open transaction".
    #[must_use]
    pub fn with_keeper(self, keeper: impl Into<Box<str>>) -> Self {
        Self { expires_in: None, kept_by: Some(keeper.into()), ..self }
    }
}
