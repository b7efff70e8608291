//! [`SendError`]: why a request has no reply.

use std::time::Duration;

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, timed_out};

/// Why a request has no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The connection is silent. The request may have been executed.
    #[error("{}", timed_out("no reply"))]
    NoReply,
    /// The connection is silent, and the request never left the queue.
    #[error("{}; the request was not sent", timed_out("no reply"))]
    NotSent,
    /// The connection is silent after an idle time. A load balancer may have dropped it without notice, so this counts
    /// as a disconnect, after which the manager repeats the request once on a new connection.
    #[error(
        "{}; the connection had been idle, and a load balancer may have dropped it",
        timed_out("no reply")
    )]
    Stale,
    /// Other requests have had replies since this one was sent, so the server has probably dropped it. This counts as a
    /// disconnect too, so that the manager repeats the request once.
    #[error(
        "{}; the server has replied to other requests, so it may have dropped this one",
        timed_out("no reply")
    )]
    Dropped,
    /// The connection was silent, and has been given up. Usually another one works by now, so this counts as a
    /// disconnect.
    #[error("{}; the silent connection was given up", timed_out("no reply"))]
    GivenUp,
    /// The connection broke while the request was in the queue, so it was never sent. This counts as a disconnect too.
    #[error("the connection broke before the request was sent")]
    Broken,
    /// The sender's task has ended.
    #[error("the runtime of the connection has ended")]
    Closed,
    /// Other requests get replies, but this one has waited too long. It may have been executed.
    #[error("the store is overloaded: no reply within {0:?}")]
    Overloaded(Duration),
    /// Like `Overloaded`, but the request never left the queue.
    #[error("the store is overloaded: the request could not be sent within {0:?}")]
    QueuedTooLong(Duration),
    #[error("the store is overloaded: {0} requests are waiting to be sent")]
    QueueFull(usize),
}

impl SendError {
    /// Returns the corresponding error for a request that never left the queue.
    pub(super) fn unsent(self) -> Self {
        match self {
            Self::NoReply => Self::NotSent,
            Self::Overloaded(limit) => Self::QueuedTooLong(limit),
            other => other,
        }
    }
}

#[doc(hidden)] // or the docs of `lock-runtime` would list it
impl From<SendError> for StoreError {
    fn from(error: SendError) -> Self {
        use SendError::{
            Broken, Closed, Dropped, GivenUp, NoReply, NotSent, Overloaded, QueueFull,
            QueuedTooLong, Stale,
        };
        let variant = match error {
            NoReply | Overloaded(_) => Self::Unknown,
            Stale | Dropped | GivenUp | Broken | Closed => Self::Disconnected,
            NotSent | QueuedTooLong(_) | QueueFull(_) => Self::NotExecuted,
        };
        Self::new(variant, error.to_string())
            .timeout_if(matches!(error, NoReply | NotSent | Stale | Dropped | GivenUp))
    }
}
