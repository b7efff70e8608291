//! [`Error`]: why a request to ZooKeeper has failed, and what that means as a [`StoreError`].

use contract::StoreError;
use contract::internal::StoreErrorExt as _;

/// Why a request has failed. From `Unimplemented` on, these are the server's own error codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Error {
    #[error("the server cannot be reached, or accepts no session")]
    NoSession,
    #[error("the connection to the server was lost")]
    ConnectionLoss,
    /// The reply is malformed, or belongs to another request or session.
    #[error("invalid reply from the server")]
    InvalidReply,
    /// An operation of a transaction has failed, so nothing has changed.
    #[error("the transaction was aborted")]
    Aborted,
    #[error("the server does not know this operation")]
    Unimplemented,
    #[error("the server rejects the path as invalid")]
    BadArguments,
    #[error("the node does not exist")]
    NoNode,
    #[error("not authorized; the user may not use this path with this password: add it to the ACL")]
    NoAuth,
    #[error("an ephemeral node cannot have children")]
    NoChildrenForEphemerals,
    #[error("the node already exists")]
    NodeExists,
    #[error("the node has children")]
    NotEmpty,
    #[error("the session has expired")]
    SessionExpired,
    #[error("the server rejects the ACL as invalid")]
    InvalidAcl,
    #[error("authentication failed; check the user and the password")]
    AuthFailed,
    #[error("the session has moved to another server")]
    SessionMoved,
    #[error("the server is read-only")]
    ReadOnly,
    #[error("the quota of the path is used up")]
    QuotaExceeded,
    #[error("the server is overloaded, and has dropped the request")]
    Throttled,
    #[error("the server has replied with the error code {0}")]
    Other(i32),
}

impl Error {
    pub(super) fn from_code(code: i32) -> Self {
        match code {
            -6 => Self::Unimplemented,
            -8 => Self::BadArguments,
            -101 => Self::NoNode,
            -102 => Self::NoAuth,
            -108 => Self::NoChildrenForEphemerals,
            -110 => Self::NodeExists,
            -111 => Self::NotEmpty,
            -112 => Self::SessionExpired,
            -114 => Self::InvalidAcl,
            // The second comes from a server that requires a login, if none was sent.
            -115 | -124 => Self::AuthFailed,
            -118 => Self::SessionMoved,
            -119 => Self::ReadOnly,
            -125 => Self::QuotaExceeded,
            -127 => Self::Throttled,
            other => Self::Other(other),
        }
    }
}

/// The reply to a request about a node; `None` if the node, or the parent of a new one, does not exist.
pub(super) type Found<T> = Result<Option<T>, StoreError>;

/// Turns "no such node" into `None`, because it is an ordinary outcome for most requests.
pub(super) fn found<T>(reply: Result<T, Error>) -> Found<T> {
    match reply {
        Ok(reply) => Ok(Some(reply)),
        Err(Error::NoNode) => Ok(None),
        Err(error) => Err(classify(error)),
    }
}

/// Decides whether a failed request may have run, and whether a retry can help.
pub(super) fn classify(error: Error) -> StoreError {
    let variant = match error {
        Error::NoAuth
        | Error::AuthFailed
        | Error::InvalidAcl
        | Error::BadArguments
        | Error::NoChildrenForEphemerals
        | Error::Unimplemented
        | Error::QuotaExceeded => StoreError::Refused,
        Error::NoSession | Error::Throttled | Error::ReadOnly | Error::NotEmpty => {
            StoreError::NotExecuted
        }
        // An invalid reply ends its connection.
        Error::ConnectionLoss
        | Error::InvalidReply
        | Error::SessionExpired
        | Error::SessionMoved => StoreError::Disconnected,
        _ => StoreError::Unknown,
    };
    StoreError::new(variant, error.to_string())
}

pub(super) fn disconnected() -> StoreError {
    classify(Error::ConnectionLoss)
}
