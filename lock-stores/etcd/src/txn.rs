//! The transactions of etcd's API. The field numbers are those of etcd's `rpc.proto`; see [`super::messages`].

use contract::Token;
use prost::{Message, Oneof};

use super::messages::{
    DeleteRequest, Header, KeyValue, PutRequest, RangeRequest, RangeResponse, end,
};

#[derive(Clone, PartialEq, Message)]
pub(super) struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<Operation>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<Operation>,
}

impl TxnRequest {
    /// Executes a request only if a key contains this token. Names of keys are reused, so a late or repeated request
    /// could otherwise change the key of the next holder.
    pub(super) fn if_owned(key: &str, token: Token, request: Request) -> Self {
        let expected = Some(Expected::Value(token.as_bytes().to_vec()));
        let compare = vec![Compare { target: 3, key: key.into(), expected, range_end: Vec::new() }];
        Self { compare, success: operations([request]), failure: Vec::new() }
    }

    /// Attaches a key to the lease `to`, but only if it still has the lease `from`. Otherwise, a late request could take
    /// the key away from a newer lease, or from that of its `min_hold`.
    pub(super) fn move_key(key: Vec<u8>, from: i64, to: i64) -> Self {
        let put = PutRequest { key: key.clone(), value: Vec::new(), lease: to, ignore_value: true };
        let expected = Some(Expected::Lease(from));
        let compare = vec![Compare { target: 4, key, expected, range_end: Vec::new() }];
        Self { compare, success: operations([Request::Put(put)]), failure: Vec::new() }
    }

    /// Executes `request` if the directory of a lock has no keys, and `or_else` if it has.
    pub(super) fn if_free(directory: &str, request: Request, or_else: Vec<Request>) -> Self {
        let key = directory.into();
        let expected = Some(Expected::CreateRevision(0));
        let compare = vec![Compare { target: 1, key, expected, range_end: end(directory) }];
        Self { compare, success: operations([request]), failure: operations(or_else) }
    }

    /// Executes requests in one atomic step, without a condition.
    pub(super) fn together(requests: impl IntoIterator<Item = Request>) -> Self {
        Self { success: operations(requests), ..Self::default() }
    }

    /// Executes transactions in one revision. All conditions are evaluated before the first change.
    pub(super) fn all(nested: &[Self]) -> Self {
        // Without a condition, the failure branch never runs. It repeats the changes because etcd's check of the quota
        // overlooks nested transactions, and batches would go on filling a full database.
        let failure = nested.iter().flat_map(|txn| txn.success.clone()).collect();
        let success = operations(nested.iter().cloned().map(Request::Txn));
        Self { compare: Vec::new(), success, failure }
    }

    /// Whether the transaction writes a key if its condition holds.
    pub(super) fn has_put(&self) -> bool {
        self.success.iter().any(|operation| matches!(operation.request, Some(Request::Put(_))))
    }

    /// The key or the directory that the condition is about.
    pub(super) fn subject(&self) -> Option<&[u8]> {
        self.compare.first().map(|compare| &*compare.key)
    }

    /// Whether a reply can be the one to this transaction: it has a result for each operation of the branch that was
    /// taken, of the right kind and with the right keys.
    pub(super) fn owns(&self, reply: &TxnResponse) -> bool {
        let branch = if reply.succeeded { &self.success } else { &self.failure };
        let fits = |(operation, response): (&Operation, &Response)| match &operation.request {
            Some(Request::Range(range)) => response.range.as_ref().is_some_and(|it| range.owns(it)),
            Some(Request::Txn(txn)) => response.txn.as_ref().is_some_and(|it| txn.owns(it)),
            Some(Request::Put(_)) => response.put.is_some(),
            Some(Request::Delete(_)) | None => response.delete.is_some(),
        };
        branch.len() == reply.responses.len() && branch.iter().zip(&reply.responses).all(fits)
    }
}

fn operations(requests: impl IntoIterator<Item = Request>) -> Vec<Operation> {
    requests.into_iter().map(|request| Operation { request: Some(request) }).collect()
}

/// The condition that a property of a key equals the expected one.
#[derive(Clone, PartialEq, Message)]
struct Compare {
    /// 1: the revision of the creation, 3: the value, 4: the lease.
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(oneof = "Expected", tags = "5, 7, 8")]
    expected: Option<Expected>,
    /// If it is set, the condition applies to all keys of the range.
    #[prost(bytes = "vec", tag = "64")]
    range_end: Vec<u8>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Expected {
    /// 0 if there is no such key.
    #[prost(int64, tag = "5")]
    CreateRevision(i64),
    #[prost(bytes = "vec", tag = "7")]
    Value(Vec<u8>),
    #[prost(int64, tag = "8")]
    Lease(i64),
}

#[derive(Clone, PartialEq, Message)]
struct Operation {
    #[prost(oneof = "Request", tags = "1, 2, 3, 4")]
    request: Option<Request>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Request {
    #[prost(message, tag = "1")]
    Range(RangeRequest),
    #[prost(message, tag = "2")]
    Put(PutRequest),
    #[prost(message, tag = "3")]
    Delete(DeleteRequest),
    #[prost(message, tag = "4")]
    Txn(TxnRequest),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(bool, tag = "2")]
    pub(super) succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    responses: Vec<Response>,
}

impl TxnResponse {
    /// The revision in which the transaction was executed.
    pub(super) fn revision(&self) -> i64 {
        self.header.as_ref().map_or(0, |header| header.revision)
    }

    /// Whether the transaction has written a key.
    pub(super) fn has_put(&self) -> bool {
        self.responses.iter().any(|response| response.put.is_some())
    }

    /// The keys that the transaction has found.
    pub(super) fn into_keys(self) -> Vec<KeyValue> {
        self.into_ranges().next().unwrap_or_default()
    }

    /// The keys that each read of the transaction has found.
    pub(super) fn into_ranges(self) -> impl Iterator<Item = Vec<KeyValue>> {
        self.responses.into_iter().filter_map(|response| Some(response.range?.kvs))
    }

    /// Returns the replies to nested transactions. Each gets the outer header, which has the revision.
    pub(super) fn into_nested(self) -> impl Iterator<Item = Self> {
        let nested = self.responses.into_iter().map_while(|response| response.txn);
        nested.map(move |txn| Self { header: self.header.clone(), ..txn })
    }
}

/// The reply to one operation, with at most one field.
#[derive(Clone, PartialEq, Message)]
struct Response {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeResponse>,
    #[prost(message, optional, tag = "2")]
    put: Option<()>,
    #[prost(message, optional, tag = "3")]
    delete: Option<()>,
    #[prost(message, optional, tag = "4")]
    txn: Option<TxnResponse>,
}
