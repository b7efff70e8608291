//! The messages of etcd's API that a lock needs.
//!
//! They are written by hand, so that the build needs no `protoc`. The tags are the field numbers of etcd's `rpc.proto`
//! and `kv.proto`. Fields that we do not use are left out, and protobuf skips them in replies.

use contract::internal::TokenExt as _;
use contract::{Limit, Token};
use prost::Message;

use super::keys::{is_assigned, limit};

/// What every reply begins with.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Header {
    #[prost(int64, tag = "3")]
    pub(super) revision: i64,
    /// Grows with each election.
    #[prost(uint64, tag = "4")]
    pub(super) term: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(int64, tag = "2")]
    pub(super) create_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub(super) value: Vec<u8>,
    #[prost(int64, tag = "6")]
    pub(super) lease: i64,
}

impl KeyValue {
    /// The last part of the key.
    pub(super) fn name(&self) -> String {
        let name = self.key.rsplit(|byte| *byte == b'/').next();
        String::from_utf8_lossy(name.unwrap_or_default()).into_owned()
    }

    pub(super) fn limit(&self) -> Limit {
        limit(&self.name())
    }

    /// The token in a key of this crate; `None` for any other key.
    pub(super) fn token(&self) -> Option<Token> {
        Token::parse(str::from_utf8(&self.value).ok()?).filter(|_| is_assigned(&self.name()))
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub(super) limit: i64,
    /// 1: ascending, 2: descending.
    #[prost(int32, tag = "5")]
    pub(super) sort_order: i32,
    /// 2: by creation.
    #[prost(int32, tag = "6")]
    pub(super) sort_target: i32,
    #[prost(bool, tag = "8")]
    pub(super) keys_only: bool,
    #[prost(int64, tag = "13")]
    pub(super) max_create_revision: i64,
}

impl RangeRequest {
    pub(super) fn one(key: &str) -> Self {
        Self { key: key.into(), ..Self::default() }
    }

    /// All keys of a lock, in the order in which they were created.
    pub(super) fn all(directory: &str) -> Self {
        Self {
            key: directory.as_bytes().to_vec(),
            range_end: end(directory),
            sort_order: 1,
            sort_target: 2,
            ..Self::default()
        }
    }

    /// The oldest key of a lock, which is that of the holder.
    pub(super) fn oldest(directory: &str) -> Self {
        Self { limit: 1, ..Self::all(directory) }
    }

    /// Reads the keys that decide whether a claim with this limit holds the lock, the newest first, and without their
    /// values. Any n keys block a claim with n permits, so the 2n - 1 that it would watch are enough, however long the
    /// queue is. A `shared` claim has to see all keys, because a single writer among them blocks it.
    pub(super) fn ahead(directory: &str, limit: Limit) -> Self {
        let limit = limit.permits().map_or(0, |permits| 2 * i64::from(permits) - 1);
        Self { sort_order: 2, limit, keys_only: true, ..Self::all(directory) }
    }

    /// Whether a reply can be the one to this request: it has no key outside of the range.
    pub(super) fn owns(&self, reply: &RangeResponse) -> bool {
        let contains =
            |key: &Vec<u8>| *key == self.key || (&self.key..&self.range_end).contains(&key);
        reply.kvs.iter().all(|kv| contains(&kv.key))
    }
}

/// The end of the range of all keys that begin with a directory.
pub(super) fn end(directory: &str) -> Vec<u8> {
    format!("{}0", directory.trim_end_matches('/')).into_bytes() // `0` follows `/`
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RangeResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<Header>,
    #[prost(message, repeated, tag = "2")]
    pub(super) kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub(super) lease: i64,
    /// Keeps the value that the key has.
    #[prost(bool, tag = "5")]
    pub(super) ignore_value: bool,
}

impl PutRequest {
    pub(super) fn new(key: &str, value: &[u8], lease: i64) -> Self {
        Self { key: key.into(), value: value.into(), lease, ignore_value: false }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct DeleteRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct DeleteResponse {
    #[prost(int64, tag = "2")]
    pub(super) deleted: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GrantRequest {
    #[prost(int64, tag = "1")]
    pub(super) ttl: i64,
    #[prost(int64, tag = "2")]
    pub(super) id: i64,
}

/// The reply to a grant, and to a keep-alive.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaseResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(int64, tag = "2")]
    pub(super) id: i64,
    /// In seconds; zero or less if there is no such lease.
    #[prost(int64, tag = "3")]
    pub(super) ttl: i64,
}

impl LeaseResponse {
    pub(super) fn term(&self) -> u64 {
        self.header.as_ref().map_or(0, |header| header.term)
    }
}

/// The request of a keep-alive.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaseRequest {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TimeToLiveRequest {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(bool, tag = "2")]
    pub(super) keys: bool,
}

impl TimeToLiveRequest {
    pub(super) fn owns(&self, reply: &TimeToLiveResponse) -> bool {
        reply.id == self.id
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TimeToLiveResponse {
    #[prost(int64, tag = "2")]
    pub(super) id: i64,
    #[prost(int64, tag = "3")]
    pub(super) ttl: i64,
    #[prost(bytes = "vec", repeated, tag = "5")]
    pub(super) keys: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) create: Option<WatchCreateRequest>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub(super) start_revision: i64,
    /// The kinds of events to leave out. 0 stands for puts, so that only deletions are reported.
    #[prost(int32, repeated, tag = "5")]
    pub(super) filters: Vec<i32>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WatchResponse {
    #[prost(bool, tag = "4")]
    pub(super) canceled: bool,
    #[prost(message, repeated, tag = "11")]
    pub(super) events: Vec<Event>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Event {
    #[prost(message, optional, tag = "2")]
    pub(super) kv: Option<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) password: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct AuthenticateResponse {
    #[prost(string, tag = "2")]
    pub(super) token: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StatusResponse {
    #[prost(string, tag = "2")]
    pub(super) version: String,
}
