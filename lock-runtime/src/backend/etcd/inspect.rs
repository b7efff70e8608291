//! What operators do with the locks of any process. Values that this crate has not written are never shown.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;

use super::keys::is_assigned;
use super::lease::Etcd;
use super::messages::{KeyValue, RangeRequest};
use crate::backend::remote::sender::Lane;
use crate::backend::sessions::path::key_of;
use crate::backend::sessions::{fence, group};
use crate::key::Key;
use crate::store::{Holder, Limit, StoreError};
use crate::token::Token;

/// How many keys are listed by one request.
const PAGE: i64 = 1_000;

pub(super) async fn holder(etcd: &Etcd, key: &Key) -> Result<Option<Holder>, StoreError> {
    let oldest = RangeRequest::oldest(&etcd.directory(key.as_str()));
    describe(etcd, etcd.client().await?.first(Lane::Other, oldest).await?).await
}

/// Returns the holder of a lock, given its oldest key.
pub(super) async fn describe(
    etcd: &Etcd,
    oldest: Option<KeyValue>,
) -> Result<Option<Holder>, StoreError> {
    let Some(oldest) = oldest else { return Ok(None) };
    Ok(Some(group::led_by(owner(etcd, &oldest).await?)))
}

pub(super) async fn members(etcd: &Etcd, key: &Key) -> Result<Vec<Holder>, StoreError> {
    let mut queue = queue(etcd, key).await?;
    queue.truncate(group::holders(queue.iter().map(KeyValue::limit)));
    queue.retain(|place| place.limit() != Limit::ONE);
    try_join_all(queue.iter().map(|place| owner(etcd, place))).await
}

pub(super) async fn waiters(etcd: &Etcd, key: &Key) -> Result<Vec<Box<str>>, StoreError> {
    let queue = queue(etcd, key).await?;
    Ok(queue.iter().skip(group::holders(queue.iter().map(KeyValue::limit))).map(label).collect())
}

/// Deletes the keys that a token stands for, and returns whether there were any.
pub(super) async fn revoke(etcd: &Etcd, key: &Key, token: Token) -> Result<bool, StoreError> {
    let (queue, client) = (&queue(etcd, key).await?, &etcd.client().await?);
    let claims: Vec<_> = queue.iter().map(|place| (place.token(), place.limit())).collect();
    let delete = |place: usize| async move {
        let Some(token) = queue[place].token() else { return Ok(false) };
        client.delete_owned(&String::from_utf8_lossy(&queue[place].key), token).await
    };
    group::revoke(token, &claims, delete).await
}

/// Returns the locks that begin with `prefix`.
pub(super) async fn keys(etcd: &Etcd, prefix: &str) -> Result<Vec<Key>, StoreError> {
    let (client, root, key) = (etcd.client().await?, etcd.path(""), etcd.path(prefix).into_bytes());
    let range_end = [&key[..], b"\xff"].concat(); // no byte of UTF-8
    let mut page =
        RangeRequest { key, range_end, limit: PAGE, keys_only: true, ..Default::default() };
    let mut locks = BTreeSet::new();
    loop {
        let found = client.range(Lane::Other, page.clone()).await?.kvs;
        locks.extend(found.iter().filter_map(|place| lock_of(&root, place)));
        let Some(last) = found.last() else { return Ok(locks.into_iter().collect()) };
        page.key = [&last.key[..], b"\0"].concat();
        if page.key.get(root.len()) == Some(&b'.') {
            page.key = format!("{root}/").into(); // skips the records: `/` follows `.`
        }
    }
}

/// The lock that a key requests. The locks of etcd's own libraries are named after their leases.
fn lock_of(root: &str, place: &KeyValue) -> Option<Key> {
    let (segment, name) = str::from_utf8(&place.key).ok()?.strip_prefix(root)?.split_once('/')?;
    let names_its_lease = place.lease != 0 && i64::from_str_radix(name, 16) == Ok(place.lease);
    key_of(segment).filter(|_| is_assigned(name) || names_its_lease)
}

async fn queue(etcd: &Etcd, key: &Key) -> Result<Vec<KeyValue>, StoreError> {
    let all = RangeRequest::all(&etcd.directory(key.as_str()));
    Ok(etcd.client().await?.range(Lane::Other, all).await?.kvs)
}

/// Returns the holder that a key belongs to, and when the lease of the key ends.
async fn owner(etcd: &Etcd, place: &KeyValue) -> Result<Holder, StoreError> {
    let expires_in = match place.lease {
        0 => None,
        lease => Some(etcd.client().await?.time_left(Lane::Other, lease).await?),
    };
    let holder = Holder::new(label(place), expires_in).with_limit(place.limit());
    Ok(holder.with_fence(fence(place.create_revision, place.limit())))
}

/// The token of a request, or the name of a foreign key.
fn label(place: &KeyValue) -> Box<str> {
    place.token().map_or_else(|| place.name(), |token| token.to_string()).into()
}
