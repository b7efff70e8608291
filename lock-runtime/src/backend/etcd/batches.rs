//! [`Batches`]: the writes of many locks as one transaction, which costs etcd one commit.

use futures_util::future::join_all;
use prost::Message as _;
use tokio::sync::oneshot;

use super::error::{explain, is_lease_gone};
use super::grpc::{Grpc, TXN};
use super::txn::{TxnRequest, TxnResponse};
use crate::backend::remote::sender::Transport;
use crate::backend::sessions::creation::Creation;
use crate::store::{BoxFuture, StoreError};

/// How many bytes a batch may have. etcd accepts 1.5 MiB by default.
const MAX_BYTES: usize = 500_000;

/// A request, with the way to its caller.
pub(super) enum Job {
    Write(Write, oneshot::Sender<Reply>),
    /// Any other request, which travels beside the transaction.
    Call(BoxFuture<'static, ()>),
}

/// A transaction that changes one key.
pub(super) struct Write {
    txn: TxnRequest,
    /// Present if it may create the key.
    creation: Option<Creation>,
    bytes: usize,
}

impl Write {
    pub(super) fn new(txn: TxnRequest, creation: Option<Creation>) -> Self {
        Self { bytes: txn.encoded_len(), txn, creation }
    }
}

/// Sends requests to one member.
pub(super) struct Batches(pub(super) Grpc);

type Reply = Result<TxnResponse, StoreError>;

impl Transport for Batches {
    type Request = Job;
    type Reply = ();

    /// etcd commits all batches in flight together, and renewals wait for that.
    const BATCH: usize = 16;
    const IN_FLIGHT: usize = 8;

    /// A batch has one claim for each lock at most: two would both find it free, and get the same revision.
    /// Releases travel apart, so that they pass when claims are refused.
    fn joins(&self, batch: &[Job], next: &Job) -> bool {
        let Job::Write(next, _) = next else { return true };
        let mut writes = batch.iter().filter_map(|job| match job {
            Job::Write(write, _) => Some(write),
            Job::Call(_) => None,
        });
        let is_compatible = |write: &Write| {
            write.creation.is_some() == next.creation.is_some()
                && write.txn.subject() != next.txn.subject()
        };
        let bytes: usize = writes.clone().map(|write| write.bytes).sum();
        bytes + next.bytes <= MAX_BYTES && writes.all(is_compatible)
    }

    async fn send(&self, batch: Vec<Job>) -> Vec<()> {
        let done = vec![(); batch.len()];
        let (mut txns, mut callers, mut calls) = (Vec::new(), Vec::new(), Vec::new());
        for job in batch {
            match job {
                Job::Call(call) => calls.push(call),
                Job::Write(Write { txn, creation, .. }, caller) => {
                    let in_flight = creation.as_ref().and_then(Creation::begin);
                    if creation.is_none() || in_flight.is_some() {
                        txns.push(txn);
                        callers.push((caller, in_flight));
                    }
                }
            }
        }
        let (replies, _) = tokio::join!(self.execute(txns), join_all(calls));
        for (reply, (caller, creation)) in replies.into_iter().zip(callers) {
            if let Some(creation) = creation {
                creation.settle(reply.as_ref().map(|txn| txn.has_put().then(|| txn.revision())));
            }
            let _ = caller.send(reply);
        }
        done
    }
}

impl Batches {
    async fn execute(&self, txns: Vec<TxnRequest>) -> Vec<Reply> {
        if txns.len() > 1 {
            match self.txn(TxnRequest::all(&txns)).await {
                Ok(reply) => return reply.into_nested().map(Ok).collect(),
                // Nothing was executed, and the cause may be one of them, or their number.
                Err(error) if error.is_refused() || is_lease_gone(&error) => {}
                Err(error) => return vec![Err(error); txns.len()],
            }
        }
        join_all(txns.into_iter().map(|txn| self.txn(txn))).await
    }

    async fn txn(&self, txn: TxnRequest) -> Reply {
        self.0.unary(TXN, txn).await.map_err(|status| explain(&status))
    }
}
