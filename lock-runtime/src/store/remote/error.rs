//! [`RemoteError`]: the error of stores whose clients have none of their own.

pub(crate) use super::Kind;
use super::SharedError;
use crate::store::StoreError;

/// Why a server did not carry out a request: a [`StoreError`] that several callers can receive.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub(crate) struct RemoteError {
    pub(crate) kind: Kind,
    message: String,
}

impl RemoteError {
    pub(crate) fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    #[cfg(any(feature = "postgres", feature = "etcd"))]
    pub(crate) fn no_reply() -> Self {
        Self::new(Kind::Unknown, crate::clock::timed_out("no reply"))
    }

    /// The same error of a connection that was not made, so that no request was sent.
    #[cfg(feature = "postgres")]
    pub(crate) fn not_sent(self) -> Self {
        Self { kind: Kind::NotExecuted, ..self }
    }

    /// Whether the request may have been executed, or may still be.
    pub(crate) fn may_have_run(&self) -> bool {
        matches!(self.kind, Kind::Disconnected | Kind::Unknown)
    }
}

impl SharedError for RemoteError {
    fn not_executed(message: String) -> Self {
        Self::new(Kind::NotExecuted, message)
    }

    fn refused(message: String) -> Self {
        Self::new(Kind::Refused, message)
    }
}

impl From<RemoteError> for StoreError {
    fn from(RemoteError { kind, message }: RemoteError) -> Self {
        match kind {
            Kind::Refused => Self::Refused(message.into()),
            Kind::NotExecuted => Self::NotExecuted(message.into()),
            Kind::Disconnected => Self::Disconnected(message.into()),
            Kind::Unknown => Self::Unknown(message.into()),
        }
    }
}
