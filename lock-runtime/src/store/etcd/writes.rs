//! [`Writes`]: the transactions of many locks as one, which costs etcd one commit.

use futures_util::future::join_all;
use prost::Message as _;

use super::error::{NO_LEASE, explain};
use super::grpc::{Grpc, TXN};
use super::txn::{TxnRequest, TxnResponse};
use crate::store::remote::error::{Kind, RemoteError};
use crate::store::remote::sender::Transport;
use crate::store::sessions::creation::Creation;

/// How many bytes a batch may have. etcd accepts 1.5 MiB by default.
const MAX_BYTES: usize = 500_000;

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

/// Sends writes to one member.
pub(super) struct Writes(pub(super) Grpc);

type Reply = Result<TxnResponse, RemoteError>;

impl Transport for Writes {
    type Request = Write;
    type Reply = Reply;

    /// etcd accepts 128 operations by default, nested ones included.
    const BATCH: usize = 32;
    const IN_FLIGHT: usize = 8;

    /// A batch has one claim for each lock at most: two would both find it free, and get the same revision.
    /// Releases travel apart, so that they pass when claims are refused.
    fn joins(&self, batch: &[Write], next: &Write) -> bool {
        let is_compatible = |write: &Write| {
            write.creation.is_some() == next.creation.is_some()
                && write.txn.subject() != next.txn.subject()
        };
        let bytes: usize = batch.iter().map(|write| write.bytes).sum();
        bytes + next.bytes <= MAX_BYTES && batch.iter().all(is_compatible)
    }

    async fn send(&self, batch: Vec<Write>) -> Vec<Reply> {
        let (mut txns, mut creations) = (Vec::new(), Vec::new());
        for Write { txn, creation, .. } in batch {
            let in_flight = creation.as_ref().and_then(Creation::begin);
            let is_withdrawn = creation.is_some() && in_flight.is_none();
            txns.push(if is_withdrawn { TxnRequest::default() } else { txn });
            creations.push(in_flight);
        }
        let replies = self.execute(txns).await;
        for (reply, creation) in replies.iter().zip(creations) {
            if let Some(creation) = creation {
                creation.settle(reply.as_ref().map(|txn| txn.has_put().then(|| txn.revision())));
            }
        }
        replies
    }
}

impl Writes {
    async fn execute(&self, txns: Vec<TxnRequest>) -> Vec<Reply> {
        if txns.len() > 1 {
            match self.txn(TxnRequest::all(&txns)).await {
                Ok(reply) => return reply.into_nested().map(Ok).collect(),
                // Nothing was executed, and the cause may be one of them, or their number.
                Err(error)
                    if error.kind == Kind::Refused || error.to_string().contains(NO_LEASE) => {}
                Err(error) => return vec![Err(error); txns.len()],
            }
        }
        join_all(txns.into_iter().map(|txn| self.txn(txn))).await
    }

    async fn txn(&self, txn: TxnRequest) -> Reply {
        self.0.unary(TXN, txn).await.map_err(|status| explain(&status))
    }
}
