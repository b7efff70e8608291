//! Takes a lock in etcd.
//!
//! One transaction checks whether the lock's directory is empty, creates the claim's key, and returns the keys ahead of
//! it. So a free lock takes one round trip. If the lock is busy, a plain claim without `wait` creates nothing. Any
//! other claim joins the queue, and [`queue::wait`] watches its [`Blockers`] until it is admitted.

use std::time::Instant;

use contract::internal::{ClaimExt as _, busy};
use contract::{Acquired, Claim, Limit, StoreError};
use transport::Lane;
use transport::sessions::queue::{self, Position, QueuedEntry};
use transport::sessions::{Blockers, CAPACITY, Entry, Sessions, session_ended};

use super::batches::Write;
use super::error::{is_full, is_lease_gone, refuse_if_full};
use super::inspect;
use super::lease::Etcd;
use super::messages::{KeyValue, PutRequest, RangeRequest, end};
use super::txn::{Request, TxnRequest, TxnResponse};

/// Takes the lock, or waits for it as long as the claim allows.
pub(super) async fn acquire(
    sessions: &Sessions<Etcd>,
    claim: &Claim,
) -> Result<Acquired, StoreError> {
    let etcd = &*sessions.backend;
    let key = etcd.keys.assign(&etcd.directory(claim.key.as_str()), claim.limit);
    // A transaction cannot count keys, so a claim with `permits` always creates one, and deletes it if it has no
    // permit. With many callers that cannot wait, those short-lived keys could fill all permits for ever. So such a
    // claim looks first.
    if !queue::has_time(claim) && matches!(claim.limit.permits(), Some(2..)) {
        let ahead = RangeRequest::ahead(key.directory(), claim.limit);
        let ahead = etcd.client().await?.range(Lane::Poll, ahead).await?.kvs;
        if blockers(&ahead, claim.limit).is_some() {
            return Ok(busy(inspect::holder(etcd, &claim.key).await?));
        }
    }
    // Each key counts as at least this size, so that the one capacity also limits the number of keys in a lease.
    let size = key.as_ref().len().max(CAPACITY / etcd.max_keys);
    let reservation = sessions.reserve(claim.ttl, size).await.map_err(refuse_if_full)?;
    let pending = sessions.register(claim.token, key, reservation);
    let (sent, reply) = match create_key(etcd, &pending.entry, claim).await {
        // etcd may have created the key all the same, and the manager releases nothing after a refusal.
        Err(error) if is_full(&error) => {
            sessions.delete(&pending.entry).await?;
            return Err(refuse_if_full(error));
        }
        created => created?,
    };
    if !reply.has_put() {
        return Ok(busy(inspect::holder_from_oldest(etcd, reply.into_keys().pop()).await?));
    }
    let queued =
        QueuedKey { etcd, entry: &pending.entry, limit: claim.limit, revision: reply.revision() };
    let (sent, position) =
        queue::wait(&queued, claim, &sessions.store, (sent, Ok(queued.position_in(reply)))).await?;
    if position == Position::Admitted {
        return pending.grant(claim, sent, queued.revision);
    }
    // After `Busy` or `Again`, the manager takes the token to hold nothing, so the key has to be deleted first.
    sessions.delete(&pending.entry).await?;
    // The key was deleted, or its lease has ended. The next attempt joins the queue anew.
    if position == Position::Gone {
        return Ok(Acquired::Again);
    }
    Ok(busy(inspect::holder(etcd, &claim.key).await?))
}

/// Sends the transaction that creates the key. If the lock is busy, the reply has the keys ahead of the new one, or the
/// holder's key if none was created.
async fn create_key(
    etcd: &Etcd,
    entry: &Entry<Etcd>,
    claim: &Claim,
) -> Result<(Instant, TxnResponse), StoreError> {
    let directory = entry.name.directory();
    let leases = &entry.session().handle;
    let lease = leases.current();
    let put = Request::Put(PutRequest::new(entry.name.as_ref(), entry.token.as_bytes(), lease.id));
    let or_else = if queue::has_time(claim) || claim.limit != Limit::ONE {
        // The read comes before the write, so that it does not return the claim's own key.
        vec![Request::Range(RangeRequest::ahead(directory, claim.limit)), put.clone()]
    } else {
        vec![Request::Range(RangeRequest::oldest(directory))]
    };
    let write =
        Write::new(TxnRequest::if_free(directory, put, or_else), Some(entry.creation.clone()));
    match etcd.client().await?.write(Lane::Acquire(&claim.internals().send_report), write).await {
        Err(error) if is_lease_gone(&error) => {
            // Without this, each claim would get the same dead lease until a refresh noticed its end. But if the
            // session has moved to a new lease meanwhile, its locks are intact, and only this claim has to start again.
            if leases.current().id == lease.id {
                entry.session().end();
            }
            Err(session_ended())
        }
        reply => reply,
    }
}

/// A key in the queue of a lock.
struct QueuedKey<'a> {
    etcd: &'a Etcd,
    entry: &'a Entry<Etcd>,
    limit: Limit,
    /// When the key was created, which decides about the order.
    revision: i64,
}

/// The keys that keep a claim waiting, and the revision in which they were read. The watch begins after that revision,
/// so it also reports a deletion between the read and the watch.
type Ahead = (Blockers<Vec<u8>>, i64);

impl QueuedKey<'_> {
    fn position_in(&self, reply: TxnResponse) -> Position<Ahead> {
        let revision = reply.revision();
        blockers(&reply.into_keys(), self.limit)
            .map_or(Position::Admitted, |ahead| Position::Behind((ahead, revision)))
    }
}

/// Selects among the keys that [`RangeRequest::ahead`] has returned.
fn blockers(ahead: &[KeyValue], own: Limit) -> Option<Blockers<Vec<u8>>> {
    Blockers::among(ahead.iter().rev().map(|kv| (&*kv.key, kv.limit())), own)
}

impl QueuedEntry for QueuedKey<'_> {
    type Ahead = Ahead;

    async fn poll(&self) -> Result<Position<Ahead>, StoreError> {
        let Entry { name, token, .. } = self.entry;
        let ahead = RangeRequest::ahead(name.directory(), self.limit);
        let ahead = RangeRequest { max_create_revision: self.revision - 1, ..ahead };
        // An empty range alone would not prove a grant: the claim's own key may be gone as well, with its lease.
        let request = TxnRequest::if_owned(name.as_ref(), *token, Request::Range(ahead));
        // Outside of a batch, where it would cost a commit although it changes nothing.
        let reply = self.etcd.client().await?.execute(Lane::Poll, request).await?;
        Ok(if reply.succeeded { self.position_in(reply) } else { Position::Gone })
    }

    async fn watch(&self, (mut ahead, revision): Ahead) -> Result<(), StoreError> {
        let own = self.entry.name.as_ref().as_bytes();
        let directory = self.entry.name.directory();
        // The claim's own key is watched too. If it is deleted, the claim should queue again now, and not only when the
        // keys ahead have left.
        let ranges = if ahead.are_many() {
            vec![(directory.into(), end(directory))]
        } else {
            ahead.names().into_iter().chain([own.to_vec()]).map(|key| (key, Vec::new())).collect()
        };
        let is_last = |key| key == own || !ahead.block_without(&key);
        let client = self.etcd.client().await?;
        tokio::select! {
            biased;
            deleted = client.watch_deletions(ranges, revision, is_last) => deleted,
            () = client.turn_to_poll() => Ok(()),
        }
    }
}
