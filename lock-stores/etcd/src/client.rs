//! [`Client`]: the requests to one member, with one method for each call of etcd's API that we use.
//!
//! All requests except watches go through one `Sender`, which orders them by their lane and times them out. A client
//! never reconnects. After a failure it reports itself as unusable, and the pool replaces it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use contract::internal::{StoreErrorExt as _, TokenExt as _};
use contract::{StoreError, Token};
use prost::Message;
use tokio::sync::{Semaphore, oneshot};
use tonic::Status;
use transport::{Health, Lane, Latency, Progress, Sender, SilenceWatch};

use super::batches::{Batches, Operation, Write};
use super::error::{classify, is_denied, needs_new_connection, require_own};
use super::grpc::{Grpc, RANGE, TXN};
use super::messages::{
    DeleteRequest, DeleteResponse, GrantRequest, KeyValue, LeaseRequest, LeaseResponse, PutRequest,
    RangeRequest, RangeResponse, TimeToLiveRequest, TimeToLiveResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use super::txn::{Request, TxnRequest, TxnResponse};

const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
/// How often one of the waiters of a client polls, to find out whether its member still replies.
const POLL_TURN: Duration = Duration::from_secs(6);

/// A connection to one member of the cluster.
#[derive(Debug)]
pub(super) struct Client {
    grpc: Grpc,
    /// A second connection. Each waiter keeps a stream open, and the server limits the streams of a connection. On the
    /// first one, waiters could leave none for the release that they are waiting for.
    watches: Grpc,
    /// Has one permit; see [`Client::turn_to_poll`].
    poll_turn: Semaphore,
    sender: Sender<Batches>,
    pub(super) silence: SilenceWatch,
    /// Counts failures, and is shared by the clients of all runtimes. One failure makes all of them unusable, because
    /// logins expire together, and a load balancer forgets idle connections together.
    failures: Arc<AtomicU64>,
    /// The count when this client was created.
    failures_before: u64,
    /// Whether there is a login that was not used, because the server had authentication turned off.
    has_unused_login: bool,
}

impl Client {
    pub(super) fn new(
        batches: Batches,
        watches: Grpc,
        failures: Arc<AtomicU64>,
        latency: Latency,
        has_unused_login: bool,
    ) -> Self {
        let (grpc, silence) = (batches.grpc.clone(), batches.silence.clone());
        let sender = Sender::new(batches, latency);
        let failures_before = failures.load(Ordering::Relaxed);
        let poll_turn = Semaphore::new(1);
        Self {
            grpc,
            watches,
            poll_turn,
            sender,
            silence,
            failures,
            failures_before,
            has_unused_login,
        }
    }

    pub(super) fn progress(&self) -> &Arc<Progress> {
        self.sender.progress()
    }

    pub(super) fn is_usable(&self) -> bool {
        self.failures.load(Ordering::Relaxed) == self.failures_before
    }

    /// Executes a write together with others. Returns an instant before it was sent, and its reply.
    pub(super) async fn write(
        &self,
        lane: Lane<'_>,
        write: Write,
    ) -> Result<(Instant, TxnResponse), StoreError> {
        self.send(lane, |caller| Operation::Write(write, caller)).await
    }

    /// Changes a key if it contains this token, and returns whether it did.
    pub(super) async fn release(
        &self,
        key: &str,
        token: Token,
        change: Request,
    ) -> Result<bool, StoreError> {
        let write = Write::new(TxnRequest::if_owned(key, token, change), None);
        Ok(self.write(Lane::Release, write).await?.1.succeeded)
    }

    /// Deletes a key if it contains this token, and returns whether it did.
    pub(super) async fn delete_owned(&self, key: &str, token: Token) -> Result<bool, StoreError> {
        self.release(key, token, Request::Delete(DeleteRequest { key: key.into() })).await
    }

    /// Moves a key from one lease to another. Does nothing if the key is gone, or no longer has the first lease.
    pub(super) async fn move_key(
        &self,
        key: Vec<u8>,
        from: i64,
        to: i64,
    ) -> Result<(), StoreError> {
        self.write(Lane::Other, Write::new(TxnRequest::move_key(key, from, to), None))
            .await
            .map(drop)
    }

    /// Deletes a key, and returns whether there was one. Unlike a transaction, this works in a full database.
    pub(super) async fn delete(&self, key: &str) -> Result<bool, StoreError> {
        let request = DeleteRequest { key: key.into() };
        let DeleteResponse { deleted } = self
            .unary(Lane::Release, "/etcdserverpb.KV/DeleteRange", request, names_nothing)
            .await?;
        Ok(deleted > 0)
    }

    pub(super) async fn put(&self, lane: Lane<'_>, request: PutRequest) -> Result<(), StoreError> {
        self.unary(lane, "/etcdserverpb.KV/Put", request, names_nothing).await
    }

    /// Executes a transaction by itself, outside of a batch.
    pub(super) async fn execute(
        &self,
        lane: Lane<'_>,
        request: TxnRequest,
    ) -> Result<TxnResponse, StoreError> {
        self.unary(lane, TXN, request, TxnRequest::owns).await
    }

    /// Returns the keys of a range. The read is linearizable: a majority confirms that it is up to date.
    pub(super) async fn range(
        &self,
        lane: Lane<'_>,
        request: RangeRequest,
    ) -> Result<RangeResponse, StoreError> {
        self.unary(lane, RANGE, request, RangeRequest::owns).await
    }

    /// Returns the first key of a range.
    pub(super) async fn first(
        &self,
        lane: Lane<'_>,
        request: RangeRequest,
    ) -> Result<Option<KeyValue>, StoreError> {
        Ok(self.range(lane, request).await?.kvs.into_iter().next())
    }

    /// Creates a lease. Its time to live may be longer than requested.
    pub(super) async fn grant(
        &self,
        lane: Lane<'_>,
        id: i64,
        ttl: i64,
    ) -> Result<LeaseResponse, StoreError> {
        let request = GrantRequest { ttl, id };
        let owns = |request: &GrantRequest, reply: &LeaseResponse| reply.id == request.id;
        self.unary(lane, "/etcdserverpb.Lease/LeaseGrant", request, owns).await
    }

    /// Prolongs a lease, and returns whether it exists.
    pub(super) async fn keep_alive(&self, id: i64) -> Result<bool, StoreError> {
        let grpc = self.grpc.clone();
        let requests = vec![LeaseRequest { id }];
        let call = async move {
            let reply: LeaseResponse =
                grpc.stream("/etcdserverpb.Lease/LeaseKeepAlive", requests).await?.next().await?;
            require_own(reply.id == id).map(|()| reply.ttl > 0)
        };
        self.call(Lane::Renewal, call).await
    }

    /// Returns the keys of a lease; `None` if it does not exist.
    pub(super) async fn keys_of(&self, id: i64) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
        let request = TimeToLiveRequest { id, keys: true };
        let TimeToLiveResponse { ttl, keys, .. } =
            self.unary(Lane::Renewal, TIME_TO_LIVE, request, TimeToLiveRequest::owns).await?;
        // The ttl is 0 in the last second of a lease, and -1 if there is no such lease.
        Ok((ttl >= 0).then_some(keys))
    }

    /// Returns how long a lease lasts without renewal.
    pub(super) async fn time_left(&self, lane: Lane<'_>, id: i64) -> Result<Duration, StoreError> {
        let request = TimeToLiveRequest { id, keys: false };
        let TimeToLiveResponse { ttl, .. } =
            self.unary(lane, TIME_TO_LIVE, request, TimeToLiveRequest::owns).await?;
        Ok(Duration::from_secs(ttl.try_into().unwrap_or(0)))
    }

    /// Completes for one waiter at a time, when it should poll although its watch is quiet.
    ///
    /// Without these polls, only the pings of the watches would show a waiter that its member is silent. That takes
    /// seconds longer, because their limit has to allow for a slow member. Waiters take turns, or a long queue would
    /// flood the member with reads.
    pub(super) async fn turn_to_poll(&self) {
        let _turn = self.poll_turn.acquire().await;
        tokio::time::sleep(POLL_TURN).await;
    }

    /// Passes each key that is deleted in these ranges after `revision` to `is_last`, until that returns true. A range
    /// with an empty end is a single key. Returns early if the member is found silent, so the caller has to read again.
    pub(super) async fn watch_deletions(
        &self,
        ranges: Vec<(Vec<u8>, Vec<u8>)>,
        revision: i64,
        mut is_last: impl FnMut(Vec<u8>) -> bool,
    ) -> Result<(), StoreError> {
        let watch = |(key, range_end)| {
            let start_revision = revision + 1;
            WatchRequest {
                create: Some(WatchCreateRequest {
                    key,
                    range_end,
                    start_revision,
                    filters: vec![0],
                }),
            }
        };
        let requests = ranges.into_iter().map(watch).collect();
        let deletion = async {
            let mut replies = self.watches.stream("/etcdserverpb.Watch/Watch", requests).await?;
            loop {
                let WatchResponse { canceled, events } = replies.next().await?;
                // This happens when the revision was compacted. Events may be lost, so the caller has to read again.
                if canceled {
                    return Err(Status::aborted("the server has cancelled a watch"));
                }
                if events.into_iter().filter_map(|event| event.kv).any(|kv| is_last(kv.key)) {
                    return Ok(());
                }
            }
        };
        // Ignores earlier silences. A client stays in use after a late reply, and its watches would all end at once.
        let silence = self.silence.renewed();
        tokio::select! {
            biased;
            () = silence.suspected() => Ok(()),
            deleted = deletion => deleted.map_err(|status| classify(&status)),
        }
    }

    /// Sends a request, and fails unless it `owns` the reply.
    async fn unary<Q, R>(
        &self,
        lane: Lane<'_>,
        path: &'static str,
        request: Q,
        owns: fn(&Q, &R) -> bool,
    ) -> Result<R, StoreError>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let grpc = self.grpc.clone();
        let call = async move {
            let reply = grpc.unary(path, request.clone()).await?;
            require_own(owns(&request, &reply)).map(|()| reply)
        };
        self.call(lane, call).await
    }

    /// Sends a call that is not part of a transaction.
    fn call<R: Send + 'static>(
        &self,
        lane: Lane<'_>,
        call: impl Future<Output = Result<R, Status>> + Send + 'static,
    ) -> impl Future<Output = Result<R, StoreError>> {
        // Boxed, because tonic's futures are large, and would otherwise enlarge the future of every claim.
        let call = Box::pin(async { call.await.map_err(|status| classify(&status)) });
        let operation = |caller: oneshot::Sender<_>| {
            Operation::Call(Box::pin(async {
                let reply = call.await;
                let has_succeeded = reply.is_ok();
                let _ = caller.send(reply);
                has_succeeded
            }))
        };
        async move { Ok(self.send(lane, operation).await?.1) }
    }

    /// Sends a request, and records a failure of the connection.
    async fn send<R>(
        &self,
        lane: Lane<'_>,
        operation: impl FnOnce(oneshot::Sender<Result<R, StoreError>>) -> Operation,
    ) -> Result<(Instant, R), StoreError> {
        let (caller, mut reply) = oneshot::channel();
        let sent = self.sender.send(lane, operation(caller)).await;
        // The operation has delivered its reply by the time the sender returns, unless the sender has given up on it.
        let reply = match reply.try_recv() {
            // Authentication has been turned on since. The manager repeats the request on a new connection, which logs
            // in.
            Ok(Err(error)) if self.has_unused_login && is_denied(&error) => {
                Ok(Err(error.with_variant(StoreError::Disconnected)))
            }
            reply => reply,
        };
        // A client that was given up fails because we have reset it, which says nothing about the others.
        if self.sender.health() != Health::GivenUp
            && matches!(&reply, Ok(Err(error)) if needs_new_connection(error))
        {
            // Not `fetch_add`: a late failure of an old client must not make its replacement unusable.
            self.failures.fetch_max(self.failures_before + 1, Ordering::Relaxed);
        }
        Ok((sent?.at, reply.map_err(|_| StoreError::no_reply())??))
    }
}

pub(super) fn random_lease_id() -> Result<i64, StoreError> {
    let random = Token::random().map_err(|error| StoreError::refused(error.to_string()))?;
    // Ids are positive, and zero would mean "no lease" in a put.
    Ok(i64::try_from(random.seed() >> 1).unwrap_or(1).max(1))
}

/// Accepts a reply that has neither a key nor a lease, and so cannot show whose it is.
fn names_nothing<Q, R>(_request: &Q, _reply: &R) -> bool {
    true
}
