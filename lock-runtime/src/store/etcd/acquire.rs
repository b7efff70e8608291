//! Taking a lock: one transaction creates the key of a claim if the lock is free, or if the claim waits. A waiter
//! then watches the last key before its own.

use std::time::Instant;

use super::batches::Write;
use super::error::NO_LEASE;
use super::inspect;
use super::lease::Etcd;
use super::messages::{KeyValue, PutRequest, RangeRequest};
use super::txn::{Request, TxnRequest, TxnResponse};
use crate::store::remote::error::RemoteError;
use crate::store::remote::sender::Lane;
use crate::store::sessions::entry::Entry;
use crate::store::sessions::queue::{self, Queued, Rank};
use crate::store::sessions::{CAPACITY, Sessions, session};
use crate::store::{Acquired, Claim};

/// How many keys share a lease at most: a lease with many keys holds up the server when it ends.
const MAX_KEYS: usize = 1_000;

pub(super) async fn take(
    sessions: &Sessions<Etcd>,
    claim: &Claim,
    store: &str,
) -> Result<Acquired, RemoteError> {
    let etcd = &*sessions.backend;
    let key = etcd.keys.assign(&etcd.directory(claim.key.as_str()));
    let reserved = sessions.seat(claim.ttl, key.as_ref().len().max(CAPACITY / MAX_KEYS)).await?;
    let pending = sessions.register(claim.token, key, reserved);
    let (sent, reply) = join(etcd, &pending.entry, claim).await?;
    if !reply.has_put() {
        return Ok(Acquired::busy(inspect::describe(etcd, reply.into_first()).await?));
    }
    let place = Place { etcd, entry: &pending.entry, revision: reply.revision() };
    let (sent, rank) = queue::wait(&place, claim, store, (sent, Ok(rank_in(reply)))).await?;
    if rank == Rank::First {
        return pending.grant(claim, sent, place.revision);
    }
    sessions.delete(&pending.entry).await?;
    if rank == Rank::Gone {
        return Ok(Acquired::Again);
    }
    Ok(Acquired::busy(inspect::holder(etcd, &claim.key).await?))
}

/// Sends the first request. If the lock is busy, its reply has the key ahead of a waiter, or else the holder's.
async fn join(
    etcd: &Etcd,
    entry: &Entry<Etcd>,
    claim: &Claim,
) -> Result<(Instant, TxnResponse), RemoteError> {
    let (key, directory) = (entry.name.as_ref().into(), entry.name.directory());
    let (value, lease) = (entry.token.as_bytes().to_vec(), entry.session().handle);
    let put = Request::Put(PutRequest { key, value, lease });
    let or_else = if queue::has_time(claim) {
        vec![Request::Range(RangeRequest::newest(directory)), put.clone()]
    } else {
        vec![Request::Range(RangeRequest::oldest(directory))]
    };
    let write =
        Write::new(TxnRequest::if_free(directory, put, or_else), Some(entry.creation.clone()));
    match etcd.client().await?.write(Lane::Acquire(&claim.footprint), write).await {
        Err(error) if error.to_string().contains(NO_LEASE) => {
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
    /// When the key was created, which decides about the order.
    revision: i64,
}

/// The last key before a place, and the revision in which that was true.
type Ahead = (KeyValue, i64);

fn rank_in(reply: TxnResponse) -> Rank<Ahead> {
    let revision = reply.revision();
    reply.into_first().map_or(Rank::First, |ahead| Rank::Behind((ahead, revision)))
}

impl Queued for Place<'_> {
    type Ahead = Ahead;

    async fn rank(&self) -> Result<Rank<Ahead>, RemoteError> {
        let Entry { name, token, .. } = self.entry;
        let newest = RangeRequest::newest(name.directory());
        let ahead = RangeRequest { max_create_revision: self.revision - 1, ..newest };
        let request = TxnRequest::if_owned(name.as_ref(), *token, Request::Range(ahead));
        let reply = self.etcd.client().await?.read(request).await?;
        Ok(if reply.succeeded { rank_in(reply) } else { Rank::Gone })
    }

    async fn watch(&self, (ahead, revision): &Ahead) -> Result<(), RemoteError> {
        let keys = [&ahead.key, self.entry.name.as_ref().as_bytes()];
        self.etcd.client().await?.deleted(&keys, *revision).await
    }
}
