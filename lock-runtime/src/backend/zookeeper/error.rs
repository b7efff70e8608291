//! Turns the errors of the ZooKeeper client into [`StoreError`]s.

use zookeeper_client::Error;

use crate::store::StoreError;

/// The reply to a request about a node; `None` if the node, or the parent of a new one, does not exist.
pub(super) type Found<T> = Result<Option<T>, StoreError>;

/// Turns "no such node" into `None`, because it is an ordinary outcome for most requests.
pub(super) fn found<T>(reply: Result<T, Error>) -> Found<T> {
    match reply {
        Ok(reply) => Ok(Some(reply)),
        Err(Error::NoNode) => Ok(None),
        Err(error) => Err(classify(&error)),
    }
}

/// Decides whether a failed request may have run and whether a retry can help, and adds advice for the operator.
pub(super) fn classify(error: &Error) -> StoreError {
    let variant = match error {
        Error::NoAuth
        | Error::AuthFailed
        | Error::InvalidAcl
        | Error::BadArguments(_)
        | Error::NoChildrenForEphemerals
        | Error::Unimplemented
        | Error::QuotaExceeded => StoreError::Refused,
        Error::NoHosts
        | Error::Timeout
        | Error::Throttled
        | Error::NotReadOnly
        | Error::NotEmpty => StoreError::NotExecuted,
        // The errors of sockets are `Custom`.
        Error::ConnectionLoss
        | Error::Custom(_)
        | Error::SessionExpired
        | Error::SessionMoved
        | Error::ClientClosed => StoreError::Disconnected,
        _ => StoreError::Unknown,
    };
    let advice = match error {
        Error::NoAuth => "; the user may not use this path with this password: add it to the ACL",
        Error::AuthFailed => "; check the user and the password of the URL",
        _ => "",
    };
    StoreError::new(variant, format!("{error}{advice}"))
}

pub(super) fn disconnected() -> StoreError {
    StoreError::disconnected("the connection to the server was lost")
}
