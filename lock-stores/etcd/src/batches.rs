//! [`Batches`]: sends the writes of many locks as one transaction.
//!
//! Each write costs etcd a commit, which a majority of the members has to flush to disk. So the writes that the
//! connection's `Sender` has collected are nested into one transaction, and share a commit. Other requests go through
//! the same sender, although they are not combined. A read that waited unseen behind a burst of writes would take a
//! busy connection for a dead one.

use contract::internal::StoreErrorExt as _;
use contract::{BoxFuture, StoreError};
use futures_util::future::join_all;
use prost::Message as _;
use tokio::sync::oneshot;
use transport::sessions::Creation;
use transport::socket::Sockets;
use transport::{Health, Progress, SilenceWatch, Transport};

use super::error::{classify, is_lease_gone, require_own};
use super::grpc::{Grpc, TXN};
use super::txn::{TxnRequest, TxnResponse};

/// How many bytes of writes a batch may have. etcd accepts 1.5 MiB by default, and [`TxnRequest::all`] sends the
/// changes twice.
const MAX_BYTES: usize = 500_000;

/// A request, and the channel for its reply.
pub(super) enum Operation {
    Write(Write, oneshot::Sender<Reply>),
    /// Any other request, which travels beside the transaction. It yields whether it has succeeded.
    Call(BoxFuture<'static, bool>),
}

/// A transaction that changes one key.
pub(super) struct Write {
    txn: TxnRequest,
    /// Present for an acquire, which may create the key; absent for any other write.
    creation: Option<Creation>,
    bytes: usize,
}

impl Write {
    pub(super) fn new(txn: TxnRequest, creation: Option<Creation>) -> Self {
        Self { bytes: txn.encoded_len(), txn, creation }
    }
}

/// Sends requests to one member.
pub(super) struct Batches {
    pub(super) grpc: Grpc,
    pub(super) sockets: Sockets,
    pub(super) silence: SilenceWatch,
}

type Reply = Result<TxnResponse, StoreError>;

impl Transport for Batches {
    type Request = Operation;
    /// Whether any request of the batch has succeeded. The replies themselves go through the channels of the jobs.
    type Reply = bool;

    /// A batch is small, because etcd commits all batches in flight together, and a renewal waits behind them.
    const BATCH: usize = 16;
    /// Each request has a stream of its own. While the leader changes, etcd drops writes that a follower has forwarded,
    /// and the follower reports that only after seven seconds.
    const REPLIES_IN_ORDER: bool = false;

    /// Allows only a few batches, because a renewal waits behind all of them.
    const IN_FLIGHT: usize = 8;

    /// A batch has at most one claim for each lock. etcd evaluates all conditions before the first change, so two
    /// claims would both find the lock free.
    ///
    /// Claims, deletions and moves to another lease all travel apart. A full database refuses a transaction that has a
    /// put, and the deletions in it would fail too. A claim and a move could write the same key, which etcd forbids.
    fn joins(&self, batch: &[Operation], next: &Operation) -> bool {
        let Operation::Write(next, _) = next else { return true };
        let mut writes = batch.iter().filter_map(|operation| match operation {
            Operation::Write(write, _) => Some(write),
            Operation::Call(_) => None,
        });
        let is_compatible = |write: &Write| {
            write.creation.is_some() == next.creation.is_some()
                && write.txn.has_put() == next.txn.has_put()
                && write.txn.subject() != next.txn.subject()
        };
        let bytes: usize = writes.clone().map(|write| write.bytes).sum();
        bytes + next.bytes <= MAX_BYTES && writes.all(is_compatible)
    }

    async fn send(&self, batch: Vec<Operation>, _: &Progress) -> Vec<bool> {
        let size = batch.len();
        let mut txns = Vec::new();
        let mut callers = Vec::new();
        let mut calls = Vec::new();
        for operation in batch {
            match operation {
                Operation::Call(call) => calls.push(call),
                Operation::Write(Write { txn, creation, .. }, caller) => {
                    let in_flight = creation.as_ref().and_then(Creation::begin);
                    // An acquire that was withdrawn meanwhile is left out, because its key would never be deleted.
                    if creation.is_none() || in_flight.is_some() {
                        txns.push(txn);
                        callers.push((caller, in_flight));
                    }
                }
            }
        }
        let (replies, called) = tokio::join!(self.execute(txns), join_all(calls));
        let done = vec![called.contains(&true) || replies.iter().any(Result::is_ok); size];
        for (reply, (caller, creation)) in replies.into_iter().zip(callers) {
            // The outcome is recorded here and not by the caller, which may have been dropped.
            if let Some(creation) = creation {
                creation.settle(reply.as_ref().map(|txn| txn.has_put().then(|| txn.revision())));
            }
            let _ = caller.send(reply);
        }
        done
    }

    fn is_from_server(&self, has_succeeded: &bool) -> bool {
        *has_succeeded
    }

    fn health_changed(&self, health: Health) {
        self.silence.share(health);
        self.sockets.follow(health);
    }
}

impl Batches {
    /// Executes transactions, together if possible, and returns a reply for each.
    async fn execute(&self, txns: Vec<TxnRequest>) -> Vec<Reply> {
        if txns.len() > 1 {
            match self.txn(TxnRequest::all(&txns)).await {
                Ok(reply) => return reply.into_nested().map(Ok).collect(),
                // Nothing was executed. The cause may be a single write, or a low `--max-txn-ops`, so each write is
                // sent by itself, and gets its own result.
                Err(error) if error.is_refused() || is_lease_gone(&error) => {}
                Err(error) => return vec![Err(error); txns.len()],
            }
        }
        join_all(txns.into_iter().map(|txn| self.txn(txn))).await
    }

    async fn txn(&self, txn: TxnRequest) -> Reply {
        let reply = self.grpc.unary(TXN, txn.clone()).await;
        let checked = reply.and_then(|reply| require_own(txn.owns(&reply)).map(|()| reply));
        checked.map_err(|status| classify(&status))
    }
}
