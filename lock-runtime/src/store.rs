//! [`Store`]: the trait of the backends that keep locks.

mod claim;
mod holder;
mod limit;
pub(crate) mod memory;
pub(crate) mod reconnect;
mod release;
pub(crate) mod retry;
pub(crate) mod send_count;

use std::fmt;
use std::future::{Future, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

pub use self::claim::{Acquired, Claim};
pub use self::holder::Holder;
pub use self::limit::Limit;
pub use self::release::{Release, Standing};
pub use crate::error::store::StoreError;
use crate::key::Key;
use crate::token::Token;

/// A boxed future, as the methods of [`Store`] return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Keeps locks: takes them under a token and a time to live, renews and releases them by token.
///
/// [`acquire`](Self::acquire) and [`release`](Self::release) run on the caller's runtime;
/// [`start`](Self::start), [`renew`](Self::renew) and background releases run on the manager's own
/// thread. Each future completes by itself, within a bounded time.
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// The address for errors and logs, without a password.
    fn name(&self) -> &str;

    /// Identifies the server that keeps a lock. Renewals of one shard are sent together, and do not
    /// wait for the replies of other shards.
    fn shard(&self, key: &Key) -> u64 {
        let _ = key;
        0
    }

    /// Why this store cannot keep a lock of this name, if it cannot. Calls then fail with
    /// [`InvalidKey`](crate::LockError::InvalidKey), without a request.
    fn key_error(&self, key: &Key) -> Option<String> {
        let _ = key;
        None
    }

    /// Whether waiters are served in order. Otherwise, a manager lets only one of its requests for a lock
    /// compete at a time.
    fn has_queue(&self) -> bool {
        true
    }

    /// About how many of a manager's requests may wait for one lock in the store, if a long queue slows it down.
    /// Further ones wait in the process, in order.
    fn max_waiters(&self) -> usize {
        usize::MAX
    }

    /// Whether claims may have a [`Limit`] other than one. Otherwise, `permits` and `shared` are refused.
    fn has_groups(&self) -> bool {
        false
    }

    /// Whether the store keeps [records](Self::record). Otherwise, `once` is refused.
    fn has_records(&self) -> bool {
        false
    }

    /// Checks that locks can be kept: that the servers reply, and accept what a lock needs. Called by
    /// [`connect`](crate::LockManager::connect).
    ///
    /// # Errors
    ///
    /// Any [`StoreError`].
    fn verify(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(ready(Ok(())))
    }

    /// How renewals are sent together.
    fn batching(&self) -> Batching {
        Batching::default()
    }

    /// Prepares for later calls: connects, and follows the servers for as long as the manager's thread runs, on which
    /// this is called. A failure does not matter, because each later call connects as well.
    ///
    /// The store calls `alarm` when leases may be lost. The manager then renews all of them at once.
    fn start(&self, alarm: Alarm) -> BoxFuture<'_, ()> {
        let _ = alarm;
        Box::pin(ready(()))
    }

    /// Checks that the servers are still those that granted the leases, and calls `alarm` otherwise. Called about
    /// once a second on the manager's thread, but only while it holds locks.
    fn probe<'a>(&'a self, alarm: &'a Alarm) -> BoxFuture<'a, ()> {
        let _ = alarm;
        Box::pin(ready(()))
    }

    /// Takes the lock in one atomic step, or waits for it as long as the claim allows.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`]. After an error that [may have run](StoreError::may_have_run), or that
    /// follows [a reply](Claim::note_reply), the caller releases the token.
    ///
    /// # Cancel safety
    ///
    /// When the future is dropped, the lock may have been taken: the caller releases the token.
    fn acquire<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>>;

    /// Renews leases, and reports the result of each as soon as it is known, with its index.
    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()>;

    /// Releases a lock if the token still holds it.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`]; releasing again is always safe.
    fn release<'a>(&'a self, release: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>>;

    /// Looks up the holder of a lock, without any change; `None` if the lock is free. For a group, the token
    /// stands for the whole group: [revoking](Standing::Revoked) it revokes all members.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`].
    fn holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>>;

    /// Looks up the members of the group that holds a lock. There are none if the lock is free, or has a plain holder.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`].
    fn members<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<Holder>, StoreError>> {
        let _ = key;
        refuse("this store keeps no groups")
    }

    /// Looks up the record that the work of a lock is done, and returns for how much longer it is kept. The result
    /// reflects every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`].
    fn record<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Duration>, StoreError>> {
        let _ = key;
        refuse(NO_RECORDS)
    }

    /// Writes the [record](Self::record) as durably as a grant, whichever client holds the lock, and keeps it for at
    /// least `keep`. Zero deletes it.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`]; writing again is always safe.
    fn set_record<'a>(
        &'a self,
        key: &'a Key,
        keep: Duration,
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        let _ = (key, keep);
        refuse(NO_RECORDS)
    }

    /// Looks up the tokens of the clients that wait for a lock, in the order in which they will get it. A
    /// store without a queue knows none.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`].
    fn waiters<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Vec<Box<str>>, StoreError>> {
        let _ = key;
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Looks up the network address of the process that holds a lock under this token; `None` if the store does
    /// not know it, or may not say it.
    fn address<'a>(&'a self, key: &'a Key, token: &'a str) -> BoxFuture<'a, Option<Box<str>>> {
        let _ = (key, token);
        Box::pin(ready(None))
    }

    /// Looks up the `<pid>@<host>` of the holder with this token; `None` if the store does not know it, or may not say it.
    fn process<'a>(&'a self, key: &'a Key, token: &'a str) -> BoxFuture<'a, Option<Box<str>>> {
        let _ = (key, token);
        Box::pin(ready(None))
    }

    /// Looks up the locks whose keys begin with `prefix`, in any order. Some may be free by now.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`].
    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>>;
}

const NO_RECORDS: &str = "this store keeps no records";

fn refuse<T: Send + 'static>(why: &'static str) -> BoxFuture<'static, Result<T, StoreError>> {
    Box::pin(ready(Err(StoreError::Refused(why.into()))))
}

/// How renewals are sent together.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Batching {
    /// The most leases in one request.
    pub size: usize,
    /// Leases that are due within `ttl / early` are renewed together with others: 100 means within a hundredth
    /// of the ttl. A smaller number means fewer requests.
    pub early: u32,
}

impl Default for Batching {
    fn default() -> Self {
        Self { size: 256, early: 400 }
    }
}

/// What a store calls when leases may be lost.
pub type Alarm = Arc<dyn Fn() + Send + Sync>;

/// The result of one renewal.
pub type Renewed = Result<Owned, StoreError>;

/// Receives the result of a renewal, and the index of its lease.
pub type Report<'a> = dyn Fn(usize, Renewed) + Send + Sync + 'a;

/// A lease to renew.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Renewal {
    /// The lock.
    pub key: Key,
    /// Its holder.
    pub token: Token,
    /// The lease's new time to live, from now on.
    pub ttl: Duration,
    /// How long the reply may take before the connection becomes suspect.
    pub patience: Duration,
    /// The limit of its claim.
    pub limit: Limit,
}

/// Whether the key held the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owned {
    /// The key held the token.
    Yes,
    /// The key held the token, and other clients wait for the lock. Only a renewal reports this.
    Contended,
    /// The key was gone, or held something else.
    No,
}

impl From<bool> for Owned {
    fn from(is_owned: bool) -> Self {
        if is_owned { Self::Yes } else { Self::No }
    }
}
