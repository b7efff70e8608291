//! Lists and revokes the entries of any process, for `inspect`, `force_release` and `lockctl`.
//!
//! The servers store only the queue. Which of its entries hold the lock and which wait is worked out here, by the rule
//! in [`group`].

use std::future::ready;
use std::time::Duration;

use contract::internal::{StoreErrorExt as _, TokenExt as _};
use contract::{Holder, Key, Limit, StoreError, Token};
use futures_util::future::try_join_all;

use super::group;

/// Reads and deletes entries in a server, whichever process has created them.
pub trait Inspector: Send + Sync + 'static {
    /// What the backend needs to describe or delete an entry that it has listed.
    type Stored: Send + Sync + 'static;

    /// Lists the entries of a lock, the oldest first.
    fn entries(
        &self,
        key: &Key,
    ) -> impl Future<Output = Result<Vec<ListedEntry<Self::Stored>>, StoreError>> + Send;

    /// Describes an entry as a holder, even if it was deleted since it was listed; `None` if it held nothing. Leaving
    /// out the deleted ones would show a busy group without members.
    fn describe(
        &self,
        key: &Key,
        entry: &Self::Stored,
    ) -> impl Future<Output = Result<Option<Holder>, StoreError>> + Send;

    /// Deletes an entry, and returns whether it existed.
    fn delete(
        &self,
        key: &Key,
        entry: &Self::Stored,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Returns the holder of a lock; `None` if the lock is free.
    fn holder(&self, key: &Key) -> impl Future<Output = Result<Option<Holder>, StoreError>> + Send;

    /// Returns the locks whose keys begin with `prefix`.
    fn keys(&self, prefix: &str) -> impl Future<Output = Result<Vec<Key>, StoreError>> + Send;

    /// Returns the records of the locks whose keys begin with `prefix`.
    fn records(
        &self,
        _prefix: &str,
    ) -> impl Future<Output = Result<Vec<(Key, Duration)>, StoreError>> + Send {
        ready(Err(StoreError::refused("this store keeps no records")))
    }
}

/// An entry in the queue of a lock, as the server lists it.
pub struct ListedEntry<S> {
    /// What an operator sees: the token, or the name of an entry that another library has created.
    pub label: Box<str>,
    /// `None` for an entry of another library.
    pub token: Option<Token>,
    pub limit: Limit,
    pub stored: S,
}

/// Returns the members of the group that holds a lock. A plain holder is not a member of a group.
pub(super) async fn members(
    inspector: &impl Inspector,
    key: &Key,
) -> Result<Vec<Holder>, StoreError> {
    let mut entries = inspector.entries(key).await?;
    entries.truncate(count_holders(&entries));
    entries.retain(|entry| entry.limit != Limit::ONE);
    let members = try_join_all(entries.iter().map(|entry| inspector.describe(key, &entry.stored)));
    Ok(members.await?.into_iter().flatten().collect())
}

/// Returns the labels of the entries that wait for a lock, in order.
pub(super) async fn waiters(
    inspector: &impl Inspector,
    key: &Key,
) -> Result<Vec<Box<str>>, StoreError> {
    let entries = inspector.entries(key).await?;
    let holders = count_holders(&entries);
    Ok(entries.into_iter().skip(holders).map(|entry| entry.label).collect())
}

/// Deletes the entry of a token, or those of all members if it is the token of a group. Returns whether there were any.
pub(super) async fn revoke(
    inspector: &impl Inspector,
    key: &Key,
    token: Token,
) -> Result<bool, StoreError> {
    let entries = inspector.entries(key).await?;
    if let Some(entry) = entries.iter().find(|entry| entry.token == Some(token)) {
        return inspector.delete(key, &entry.stored).await;
    }
    let [oldest, others @ ..] = &entries[..count_holders(&entries)] else { return Ok(false) };
    if oldest.token.map(Token::of_group) != Some(token) {
        return Ok(false);
    }
    let others =
        try_join_all(others.iter().map(|entry| inspector.delete(key, &entry.stored))).await?;
    // The group's token is derived from the oldest member. That entry goes last, so that the operator can try again
    // with the same token if a deletion above has failed.
    Ok(inspector.delete(key, &oldest.stored).await? || others.contains(&true))
}

fn count_holders<S>(entries: &[ListedEntry<S>]) -> usize {
    group::count_holders(entries.iter().map(|entry| entry.limit))
}
