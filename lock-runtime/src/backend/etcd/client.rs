//! [`Client`]: the requests to one member.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use prost::Message;
use tokio::sync::oneshot;
use tonic::Status;

use super::batches::{Batches, Job, Write};
use super::error::{explain, needs_new_connection};
use super::grpc::{Grpc, RANGE, TXN};
use super::messages::{
    DeleteRequest, DeleteResponse, GrantRequest, KeyValue, LeaseRequest, LeaseResponse, PutRequest,
    RangeRequest, RangeResponse, TimeToLiveRequest, TimeToLiveResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use super::txn::{Request, TxnRequest, TxnResponse};
use crate::backend::remote::sender::{Lane, Sender};
use crate::store::StoreError;
use crate::token::Token;

const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";

/// A connection to one member of the cluster.
#[derive(Debug)]
pub(super) struct Client {
    grpc: Grpc,
    /// A second connection, so that waiters cannot use up the streams of the first.
    watches: Grpc,
    sender: Sender<Batches>,
    /// How often a connection of the manager has failed. A failure replaces those of all runtimes, because
    /// logins expire together, and a balancer forgets idle connections together.
    failures: Arc<AtomicU64>,
    failures_before: u64,
}

impl Client {
    pub(super) fn new(
        grpc: Grpc,
        watches: Grpc,
        failures: Arc<AtomicU64>,
        timeout: Duration,
    ) -> Self {
        let sender = Sender::new(Batches(grpc.clone()), timeout);
        let failures_before = failures.load(Ordering::Relaxed);
        Self { grpc, watches, sender, failures, failures_before }
    }

    pub(super) fn is_healthy(&self) -> bool {
        !self.sender.is_stalled() && self.failures.load(Ordering::Relaxed) == self.failures_before
    }

    /// Executes a write together with others. Returns an instant before it was sent, and its reply.
    pub(super) async fn write(
        &self,
        lane: Lane<'_>,
        write: Write,
    ) -> Result<(Instant, TxnResponse), StoreError> {
        self.send(lane, |caller| Job::Write(write, caller)).await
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

    /// Deletes a key, and returns whether there was one. Unlike a transaction, this works in a full database.
    pub(super) async fn delete(&self, key: &str) -> Result<bool, StoreError> {
        let request = DeleteRequest { key: key.into() };
        let DeleteResponse { deleted } =
            self.unary(Lane::Release, "/etcdserverpb.KV/DeleteRange", request).await?;
        Ok(deleted > 0)
    }

    pub(super) async fn put(&self, lane: Lane<'_>, request: PutRequest) -> Result<(), StoreError> {
        self.unary(lane, "/etcdserverpb.KV/Put", request).await
    }

    /// Executes a transaction that changes nothing. In a batch, it would cost a commit.
    pub(super) async fn read(&self, request: TxnRequest) -> Result<TxnResponse, StoreError> {
        self.unary(Lane::Other, TXN, request).await
    }

    /// Returns the keys of a range, as the majority knows them.
    pub(super) async fn range(
        &self,
        lane: Lane<'_>,
        request: RangeRequest,
    ) -> Result<RangeResponse, StoreError> {
        self.unary(lane, RANGE, request).await
    }

    /// Returns the first key of a range.
    pub(super) async fn first(
        &self,
        lane: Lane<'_>,
        request: RangeRequest,
    ) -> Result<Option<KeyValue>, StoreError> {
        Ok(self.range(lane, request).await?.kvs.into_iter().next())
    }

    /// Creates a lease, and returns its time to live, which may be longer than requested.
    pub(super) async fn grant(&self, lane: Lane<'_>, id: i64, ttl: i64) -> Result<i64, StoreError> {
        let request = GrantRequest { ttl, id };
        let LeaseResponse { ttl } =
            self.unary(lane, "/etcdserverpb.Lease/LeaseGrant", request).await?;
        Ok(ttl)
    }

    /// Prolongs a lease, and returns whether it exists.
    pub(super) async fn keep_alive(&self, id: i64) -> Result<bool, StoreError> {
        let (grpc, requests) = (self.grpc.clone(), vec![LeaseRequest { id }]);
        let call = async move {
            grpc.stream("/etcdserverpb.Lease/LeaseKeepAlive", requests).await?.next().await
        };
        let LeaseResponse { ttl } = self.call(Lane::Renewal, call).await?;
        Ok(ttl > 0)
    }

    /// Returns the keys of a lease; `None` if it does not exist.
    pub(super) async fn keys_of(&self, id: i64) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
        let request = TimeToLiveRequest { id, keys: true };
        let TimeToLiveResponse { ttl, keys } =
            self.unary(Lane::Renewal, TIME_TO_LIVE, request).await?;
        Ok((ttl >= 0).then_some(keys)) // 0 in its last second
    }

    /// Returns how long a lease lasts without renewal.
    pub(super) async fn time_left(&self, lane: Lane<'_>, id: i64) -> Result<Duration, StoreError> {
        let request = TimeToLiveRequest { id, keys: false };
        let TimeToLiveResponse { ttl, .. } = self.unary(lane, TIME_TO_LIVE, request).await?;
        Ok(Duration::from_secs(ttl.try_into().unwrap_or(0)))
    }

    /// Reports the deletions in these ranges after `revision` to `is_last`, until it returns true. A range with
    /// an empty end is one key.
    pub(super) async fn deleted(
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
                if canceled {
                    return Err(Status::aborted("the server has cancelled a watch"));
                }
                if events.into_iter().filter_map(|event| event.kv).any(|kv| is_last(kv.key)) {
                    return Ok(());
                }
            }
        };
        deletion.await.map_err(|status| explain(&status))
    }

    async fn unary<Q, R>(
        &self,
        lane: Lane<'_>,
        path: &'static str,
        request: Q,
    ) -> Result<R, StoreError>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let grpc = self.grpc.clone();
        self.call(lane, async move { grpc.unary(path, request).await }).await
    }

    fn call<R: Send + 'static>(
        &self,
        lane: Lane<'_>,
        call: impl Future<Output = Result<R, Status>> + Send + 'static,
    ) -> impl Future<Output = Result<R, StoreError>> {
        // Boxed, because tonic's futures are large, and this one would be part of that of each claim.
        let call = Box::pin(async { call.await.map_err(|status| explain(&status)) });
        let job = |caller: oneshot::Sender<_>| {
            Job::Call(Box::pin(async { drop(caller.send(call.await)) }))
        };
        async move { Ok(self.send(lane, job).await?.1) }
    }

    /// Sends a request, and records a failure of the connection.
    async fn send<R>(
        &self,
        lane: Lane<'_>,
        job: impl FnOnce(oneshot::Sender<Result<R, StoreError>>) -> Job,
    ) -> Result<(Instant, R), StoreError> {
        let (caller, mut reply) = oneshot::channel();
        let sent = self.sender.send(lane, job(caller)).await;
        let reply = reply.try_recv();
        if self.sender.is_stalled()
            || matches!(&reply, Ok(Err(error)) if needs_new_connection(error))
        {
            self.failures.fetch_max(self.failures_before + 1, Ordering::Relaxed);
        }
        Ok((sent?.at, reply.map_err(|_| StoreError::no_reply())??))
    }
}
