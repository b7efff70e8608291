//! Taking a lock: one transaction creates the key of a claim if the lock is free, or if the claim waits or may
//! join a group. A waiter then watches its [`Blockers`].

use std::time::Instant;

use super::batches::Write;
use super::error::is_lease_gone;
use super::inspect;
use super::lease::{Etcd, MAX_KEYS};
use super::messages::{KeyValue, PutRequest, RangeRequest, end};
use super::txn::{Request, TxnRequest, TxnResponse};
use crate::backend::remote::sender::Lane;
use crate::backend::sessions::blockers::Blockers;
use crate::backend::sessions::entry::Entry;
use crate::backend::sessions::queue::{self, Queued, Rank};
use crate::backend::sessions::seats::CAPACITY;
use crate::backend::sessions::{Sessions, session};
use crate::store::{Acquired, Claim, Limit, StoreError};

pub(super) async fn take(
    sessions: &Sessions<Etcd>,
    claim: &Claim,
    store: &str,
) -> Result<Acquired, StoreError> {
    let etcd = &*sessions.backend;
    let key = etcd.keys.assign(&etcd.directory(claim.key.as_str()), claim.limit);
    // The keys of claims that cannot wait could otherwise use up the permits for ever.
    if !queue::has_time(claim) && matches!(claim.limit.permits(), Some(2..)) {
        let ahead = RangeRequest::ahead(key.directory(), claim.limit);
        let ahead = etcd.client().await?.range(Lane::Other, ahead).await?.kvs;
        if blockers(&ahead, claim.limit).is_some() {
            return Ok(Acquired::busy(inspect::holder(etcd, &claim.key).await?));
        }
    }
    let reserved = sessions.seat(claim.ttl, key.as_ref().len().max(CAPACITY / MAX_KEYS)).await?;
    let pending = sessions.register(claim.token, key, reserved);
    let (sent, reply) = join(etcd, &pending.entry, claim).await?;
    if !reply.has_put() {
        return Ok(Acquired::busy(inspect::describe(etcd, reply.into_keys().pop()).await?));
    }
    let place =
        Place { etcd, entry: &pending.entry, limit: claim.limit, revision: reply.revision() };
    let (sent, rank) = queue::wait(&place, claim, store, (sent, Ok(place.rank_in(reply)))).await?;
    if rank == Rank::Admitted {
        return pending.grant(claim, sent, place.revision);
    }
    sessions.delete(&pending.entry).await?;
    if rank == Rank::Gone {
        return Ok(Acquired::Again);
    }
    Ok(Acquired::busy(inspect::holder(etcd, &claim.key).await?))
}

/// Sends the first request. If the lock is busy, its reply has the keys ahead of the new one, or else the holder's.
async fn join(
    etcd: &Etcd,
    entry: &Entry<Etcd>,
    claim: &Claim,
) -> Result<(Instant, TxnResponse), StoreError> {
    let (key, directory) = (entry.name.as_ref().into(), entry.name.directory());
    let (value, lease) = (entry.token.as_bytes().to_vec(), entry.session().handle);
    let put = Request::Put(PutRequest { key, value, lease });
    let or_else = if queue::has_time(claim) || claim.limit != Limit::ONE {
        vec![Request::Range(RangeRequest::ahead(directory, claim.limit)), put.clone()]
    } else {
        vec![Request::Range(RangeRequest::oldest(directory))]
    };
    let write =
        Write::new(TxnRequest::if_free(directory, put, or_else), Some(entry.creation.clone()));
    match etcd.client().await?.write(Lane::Acquire(&claim.send_count), write).await {
        Err(error) if is_lease_gone(&error) => {
            entry.session().end();
            Err(session::ended())
        }
        reply => reply,
    }
}

/// A key in the queue of a lock.
struct Place<'a> {
    etcd: &'a Etcd,
    entry: &'a Entry<Etcd>,
    limit: Limit,
    /// When the key was created, which decides about the order.
    revision: i64,
}

/// The keys that keep a place waiting, and the revision in which that was true.
type Ahead = (Blockers<Vec<u8>>, i64);

impl Place<'_> {
    fn rank_in(&self, reply: TxnResponse) -> Rank<Ahead> {
        let revision = reply.revision();
        blockers(&reply.into_keys(), self.limit)
            .map_or(Rank::Admitted, |ahead| Rank::Behind((ahead, revision)))
    }
}

fn blockers(ahead: &[KeyValue], own: Limit) -> Option<Blockers<Vec<u8>>> {
    Blockers::among(ahead.iter().map(|place| (&*place.key, place.limit())), own)
}

impl Queued for Place<'_> {
    type Ahead = Ahead;

    async fn rank(&self) -> Result<Rank<Ahead>, StoreError> {
        let Entry { name, token, .. } = self.entry;
        let ahead = RangeRequest::ahead(name.directory(), self.limit);
        let ahead = RangeRequest { max_create_revision: self.revision - 1, ..ahead };
        let request = TxnRequest::if_owned(name.as_ref(), *token, Request::Range(ahead));
        let reply = self.etcd.client().await?.read(request).await?;
        Ok(if reply.succeeded { self.rank_in(reply) } else { Rank::Gone })
    }

    async fn watch(&self, (mut ahead, revision): Ahead) -> Result<(), StoreError> {
        let (own, directory) = (self.entry.name.as_ref().as_bytes(), self.entry.name.directory());
        let ranges = if ahead.are_many() {
            vec![(directory.into(), end(directory))]
        } else {
            ahead.names().into_iter().chain([own.to_vec()]).map(|key| (key, Vec::new())).collect()
        };
        let is_last = |key| key == own || !ahead.block_without(&key);
        self.etcd.client().await?.deleted(ranges, revision, is_last).await
    }
}
