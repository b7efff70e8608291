//! [`Replication`]: how many replicas have to acknowledge a write, and how to read the reply to `WAIT`.
//!
//! Redis replicates in the background, so a failover can lose a lock that was just granted, and grant it again. With
//! `Builder::replicas`, a grant or a renewal counts only once the replicas have it. `write.rs` sends the `WAIT`.

use std::time::{Duration, Instant};

use contract::StoreError;
use contract::internal::StoreErrorExt as _;
use redis::{Cmd, Value};
use tokio::sync::oneshot;
use transport::{Limits, Purpose, Sent};

use super::error::{Reply, unexpected};

/// How many replicas have to acknowledge a write, and how long the server waits for them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replication {
    pub(super) replicas: u32,
    limit: Duration,
}

/// The reply to a request that writes.
#[derive(Debug)]
pub(crate) struct Written<R> {
    /// An instant before the request was sent.
    pub(crate) at: Instant,
    pub(crate) reply: R,
    /// `None` if no `WAIT` went with the request.
    pub(crate) acknowledgement: Option<Acknowledgement>,
}

/// The reply to `WAIT`.
#[derive(Debug, Clone)]
pub(crate) struct Acknowledgement {
    pub(super) wanted: u32,
    /// `None` if no replica has to acknowledge.
    pub(super) reply: Option<Reply>,
}

/// The writes of a connection that have their reply and await an acknowledgement.
#[derive(Debug, Default)]
pub(super) struct Unacknowledged {
    /// The calls that the next `WAIT` covers.
    pub(super) waiting: Vec<oneshot::Sender<Acknowledgement>>,
    /// Whether a `WAIT` is pending.
    pub(super) is_waiting: bool,
    /// Whether a write sends the next `WAIT` along.
    pub(super) is_reserved: bool,
}

impl Replication {
    /// Requires this many replicas. The server waits only half a timeout for them. Otherwise, a missing replica would
    /// look like a silent master, and the connection would be replaced.
    pub(crate) fn to(replicas: u32, limits: Limits) -> Self {
        Self { replicas, limit: limits.of(Purpose::PartOfRequest) }
    }

    /// Whether writes count without an acknowledgement.
    pub(crate) fn is_asynchronous(self) -> bool {
        self.replicas == 0
    }

    /// The command that waits for the acknowledgements.
    pub(super) fn command(self) -> Cmd {
        redis::cmd("WAIT").arg(self.replicas).arg(self.limit.as_millis().to_string()).take()
    }
}

impl Acknowledgement {
    /// Fails unless enough replicas have acknowledged. The error is always an unknown outcome, even if `WAIT` itself
    /// was refused: the write before it was executed, and may have to be undone.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        let wanted = self.wanted;
        match &self.reply {
            None => Ok(()),
            Some(Ok(Value::Int(count))) if *count >= i64::from(wanted) => Ok(()),
            Some(Ok(Value::Int(count))) => Err(StoreError::unknown(format!(
                "{count} of {wanted} replicas have acknowledged it in time"
            ))),
            Some(Ok(other)) => Err(unexpected(other)),
            Some(Err(error)) => {
                Err(StoreError::unknown(error.to_string()).timeout_if(error.is_timeout()))
            }
        }
    }

    /// Fails unless the server has enough replicas and permits `WAIT`.
    pub(crate) fn check_at_start(self) -> Result<(), StoreError> {
        let wanted = self.wanted;
        match self.reply.transpose()? {
            Some(Value::Int(found)) if found < i64::from(wanted) => {
                Err(StoreError::refused(format!(
                    "only {found} of the {wanted} replicas that `replicas` requires are connected; \
                     start more, or require fewer"
                )))
            }
            None | Some(Value::Int(_)) => Ok(()),
            Some(other) => Err(unexpected(&other)),
        }
    }
}

impl<R> From<Sent<R>> for Written<R> {
    fn from(Sent { at, reply }: Sent<R>) -> Self {
        Self { at, reply, acknowledgement: None }
    }
}
