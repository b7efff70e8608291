//! [`KeyInspector`]: reads and revokes the locks of any process.
//!
//! The prefix may contain other applications' data by mistake, so a value that this crate has not written is never
//! shown.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use contract::{Holder, Key, StoreError};
use transport::Lane;
use transport::sessions::names::decode_key;
use transport::sessions::{Inspector, ListedEntry, group};

use super::keys::is_assigned;
use super::lease::Etcd;
use super::messages::{KeyValue, RangeRequest};

/// How many keys one request lists. Pages keep the replies small, however many locks there are.
const PAGE: i64 = 1_000;

/// Reads the keys of any process. Reads in etcd are confirmed by a majority, so they are never stale.
pub(super) struct KeyInspector(pub(super) Arc<Etcd>);

impl Inspector for KeyInspector {
    type Stored = KeyValue;

    async fn entries(&self, key: &Key) -> Result<Vec<ListedEntry<KeyValue>>, StoreError> {
        let all = RangeRequest::all(&self.0.directory(key.as_str()));
        let found = self.0.client().await?.range(Lane::Listing, all).await?.kvs;
        let listed = |kv: KeyValue| ListedEntry {
            label: label(&kv),
            token: kv.token(),
            limit: kv.limit(),
            stored: kv,
        };
        Ok(found.into_iter().map(listed).collect())
    }

    async fn describe(&self, _: &Key, kv: &KeyValue) -> Result<Option<Holder>, StoreError> {
        describe(&self.0, kv).await.map(Some)
    }

    async fn delete(&self, _: &Key, kv: &KeyValue) -> Result<bool, StoreError> {
        let Some(token) = kv.token() else { return Ok(false) };
        // Since the key was listed, its manager may have given the name to another claim.
        self.0.client().await?.delete_owned(&String::from_utf8_lossy(&kv.key), token).await
    }

    async fn holder(&self, key: &Key) -> Result<Option<Holder>, StoreError> {
        holder(&self.0, key).await
    }

    async fn keys(&self, prefix: &str) -> Result<Vec<Key>, StoreError> {
        let client = self.0.client().await?;
        let root = self.0.path("");
        let mut page = first_page(self.0.path(prefix));
        let mut locks = BTreeSet::new();
        let mut doubtful = BTreeSet::new();
        loop {
            let found = client.range(Lane::Listing, page.clone()).await?.kvs;
            for (lock, name) in found.iter().filter_map(|kv| split(&root, kv)) {
                if is_assigned(name) {
                    locks.insert(lock);
                } else if lease_in(name).is_some() {
                    doubtful.insert(lock);
                }
            }
            let Some(last) = found.last() else { break };
            page.key = [&last.key[..], b"\0"].concat();
            // Names with a dot are not locks, and there may be millions of records among them. `/` is the character
            // after `.`, so this skips them all.
            if page.key.get(root.len()) == Some(&b'.') {
                page.key = format!("{root}/").into();
            }
        }
        // Only its lease tells the entry of another library from data such as `users/42`. Since etcd 3.7, a reply
        // without values has no leases either, so the oldest key is read in full.
        for lock in &doubtful - &locks {
            let oldest = RangeRequest::oldest(&self.0.directory(lock.as_str()));
            if client.first(Lane::Other, oldest).await?.is_some_and(|kv| is_entry(&kv)) {
                locks.insert(lock);
            }
        }
        Ok(locks.into_iter().collect())
    }

    async fn records(&self, prefix: &str) -> Result<Vec<(Key, Duration)>, StoreError> {
        let client = self.0.client().await?;
        let root = self.0.record_key("");
        let mut page = first_page(self.0.record_key(prefix));
        // Since etcd 3.7, a reply without values has no leases either.
        page.keys_only = false;
        // Many records share a lease, so the time of each lease is requested only once.
        let mut records = Vec::new();
        let mut leases = HashMap::new();
        loop {
            let found = client.range(Lane::Listing, page.clone()).await?.kvs;
            for kv in &found {
                let Some(key) = recorded_lock(&root, kv) else { continue };
                let left = match leases.entry(kv.lease) {
                    Entry::Occupied(known) => *known.get(),
                    Entry::Vacant(new) => {
                        *new.insert(client.time_left(Lane::Other, kv.lease).await?)
                    }
                };
                // etcd rounds the time down, and reports zero in the last second of a record that still exists.
                records.push((key, left.max(Duration::from_secs(1))));
            }
            let Some(last) = found.last() else { return Ok(records) };
            page.key = [&last.key[..], b"\0"].concat();
        }
    }
}

/// Returns the request for the first page of the keys that begin with `path`, without their values.
fn first_page(path: String) -> RangeRequest {
    let key = path.into_bytes();
    // UTF-8 never contains this byte, so the range ends after all keys with the prefix.
    let range_end = [&key[..], b"\xff"].concat();
    RangeRequest { key, range_end, limit: PAGE, keys_only: true, ..Default::default() }
}

/// Returns the lock that a key is the record of; `None` for any other data below `root`.
fn recorded_lock(root: &str, kv: &KeyValue) -> Option<Key> {
    let segment = str::from_utf8(&kv.key).ok()?.strip_prefix(root)?;
    decode_key(segment).filter(|_| !segment.contains('/'))
}

/// Returns the holder of a lock; `None` if the lock is free.
pub(super) async fn holder(etcd: &Etcd, key: &Key) -> Result<Option<Holder>, StoreError> {
    let oldest = RangeRequest::oldest(&etcd.directory(key.as_str()));
    holder_from_oldest(etcd, etcd.client().await?.first(Lane::Other, oldest).await?).await
}

/// Returns the holder of a lock, given its oldest key.
pub(super) async fn holder_from_oldest(
    etcd: &Etcd,
    oldest: Option<KeyValue>,
) -> Result<Option<Holder>, StoreError> {
    let Some(oldest) = oldest else { return Ok(None) };
    Ok(Some(group::holder_from_oldest(describe(etcd, &oldest).await?)))
}

/// Splits a key into the lock in whose directory it is, and its name there.
fn split<'a>(root: &str, kv: &'a KeyValue) -> Option<(Key, &'a str)> {
    let (segment, name) = str::from_utf8(&kv.key).ok()?.strip_prefix(root)?.split_once('/')?;
    Some((decode_key(segment)?, name))
}

/// Whether a key is the entry of a lock, and no other data.
fn is_entry(kv: &KeyValue) -> bool {
    is_assigned(&kv.name()) || lease_in(&kv.name()) == Some(kv.lease)
}

/// Reads a name as the id of a lease. `etcdctl lock` and etcd's Go client name their entries that way.
fn lease_in(name: &str) -> Option<i64> {
    i64::from_str_radix(name, 16).ok().filter(|lease| *lease != 0)
}

/// Returns the holder that a key belongs to, and when the lease of the key ends.
async fn describe(etcd: &Etcd, kv: &KeyValue) -> Result<Holder, StoreError> {
    let expires_in = match kv.lease {
        0 => None,
        lease => Some(etcd.client().await?.time_left(Lane::Other, lease).await?),
    };
    let holder = Holder::new(label(kv), expires_in).with_limit(kv.limit());
    Ok(holder.with_fence(group::fence(kv.create_revision, kv.limit())))
}

/// The token of a request, or the name of a foreign key.
fn label(kv: &KeyValue) -> Box<str> {
    kv.token().map_or_else(|| kv.name(), |token| token.to_string()).into()
}
