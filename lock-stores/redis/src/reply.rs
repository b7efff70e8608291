//! Reads the replies of the scripts, whose formats stand at the top of each Lua file.
//!
//! The reading is strict. A reply of any other shape, as a proxy or another kind of server might send, becomes an error
//! with an unknown outcome. Guessing could report a grant that never happened.

#![allow(unreachable_pub, clippy::must_use_candidate, reason = "public for the model only")]

use std::time::Duration;

use contract::internal::StoreErrorExt as _;
use contract::{Fence, Owned, StoreError};
use redis::Value;
use transport::waiter::Queued;

use super::client::error::unexpected;

/// The reply of a script that acquires a lock.
#[derive(Debug, PartialEq)]
pub enum Acquisition {
    /// The token holds the lock.
    Granted {
        /// The number of the grant; 0 if none was requested.
        fence: Fence,
        /// Whether other clients wait.
        contended: bool,
        /// A new report of a cluster node.
        epoch: Option<NodeEpoch>,
    },
    /// The token has a position in the queue.
    Queued(Queued),
    /// Another holder has the lock.
    Busy {
        /// Its token, or other content of the key.
        holder: Option<Box<str>>,
        /// How long until the lease ends or the key expires; `None` if it never does.
        free_in: Option<Duration>,
    },
    /// The key holds something other than a lock.
    NotALock {
        /// The type of the key's content.
        kind: String,
    },
}

/// The epoch of a cluster node, and when it was read, by the node's own clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NodeEpoch {
    /// The configuration epoch.
    pub epoch: u64,
    /// Microseconds since 1970.
    pub at: u64,
}

impl Acquisition {
    /// Reads a reply.
    ///
    /// # Errors
    ///
    /// An error about a reply that no script sends.
    pub fn read(reply: &Value) -> Result<Self, StoreError> {
        let acquisition = match reply {
            Value::Array(parts) => Self::from_parts(parts),
            _ => None,
        };
        acquisition.ok_or_else(|| unexpected(reply))
    }

    fn from_parts(parts: &[Value]) -> Option<Self> {
        let (Value::Int(outcome), parts) = parts.split_first()? else { return None };
        match (outcome, parts) {
            (0, [Value::Int(number), Value::Int(contended), epoch @ ..]) => {
                let epoch = match epoch {
                    [] => None,
                    [Value::BulkString(epoch)] => Some(node_epoch(epoch)?),
                    _ => return None,
                };
                let contended = match contended {
                    0 => false,
                    1 => true,
                    _ => return None,
                };
                Some(Self::Granted { fence: fence(*number)?, contended, epoch })
            }
            (1, [Value::Int(poll_in), Value::Int(free_in), Value::Int(position)]) => {
                let poll_in = duration(*poll_in)?;
                let position = (*position).try_into().ok()?;
                Some(Self::Queued(Queued { poll_in, free_in: duration(*free_in), position }))
            }
            (2, [holder, Value::Int(free_in)]) => {
                Some(Self::Busy { holder: text(holder)?, free_in: duration(*free_in) })
            }
            // The reply to `TYPE`, which is a simple string in Redis, and a bulk string in Kvrocks.
            (3, [Value::SimpleString(kind)]) => Some(Self::NotALock { kind: kind.clone() }),
            (3, [Value::BulkString(kind)]) => {
                Some(Self::NotALock { kind: String::from_utf8_lossy(kind).into() })
            }
            _ => None,
        }
    }
}

/// Reads a text that may be missing.
#[expect(clippy::option_option, reason = "the outer one says whether it is a text")]
fn text(value: &Value) -> Option<Option<Box<str>>> {
    match value {
        Value::Nil => Some(None),
        Value::BulkString(text) => Some(Some(String::from_utf8_lossy(text).into())),
        _ => None,
    }
}

/// Reads the reply of a script that releases or confirms a lock.
pub fn owned(reply: &Value) -> Result<Owned, StoreError> {
    match reply {
        Value::Int(1) => Ok(Owned::Yes),
        Value::Int(0) => Ok(Owned::No),
        other => Err(unexpected(other)),
    }
}

/// Reads the reply to one renewal. A text is the error of reading that key, so the lease was not extended.
pub(super) fn renewed(reply: &Value) -> Result<Owned, StoreError> {
    match reply {
        Value::Int(2) => Ok(Owned::Contended),
        Value::BulkString(error) => Err(StoreError::not_executed(String::from_utf8_lossy(error))),
        other => owned(other),
    }
}

fn fence(number: i64) -> Option<Fence> {
    number.try_into().ok().map(Fence::new)
}

fn node_epoch(text: &[u8]) -> Option<NodeEpoch> {
    let (epoch, at) = std::str::from_utf8(text).ok()?.split_once(' ')?;
    Some(NodeEpoch { epoch: epoch.parse().ok()?, at: at.parse().ok()? })
}

/// Reads milliseconds; -1 means never.
fn duration(ms: i64) -> Option<Duration> {
    ms.try_into().ok().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Value {
        Value::BulkString(text.into())
    }

    #[test]
    fn reads_replies_and_rejects_others() {
        let read = |parts: &[Value]| Acquisition::read(&Value::Array(parts.to_vec())).ok();
        let int = Value::Int;
        let ms = Duration::from_millis;
        let fence = Fence::new(17);
        assert_eq!(
            read(&[int(0), int(17), int(0)]),
            Some(Acquisition::Granted { fence, contended: false, epoch: None })
        );
        let epoch = Some(NodeEpoch { epoch: 3, at: 42 });
        assert_eq!(
            read(&[int(0), int(17), int(1), text("3 42")]),
            Some(Acquisition::Granted { fence, contended: true, epoch })
        );
        assert_eq!(
            read(&[int(1), int(100), int(-1), int(16)]),
            Some(Acquisition::Queued(Queued { poll_in: ms(100), free_in: None, position: 16 }))
        );
        assert_eq!(
            read(&[int(2), text("other"), int(5)]),
            Some(Acquisition::Busy { holder: Some("other".into()), free_in: Some(ms(5)) })
        );
        assert_eq!(
            read(&[int(2), Value::Nil, int(5)]),
            Some(Acquisition::Busy { holder: None, free_in: Some(ms(5)) })
        );
        assert_eq!(
            read(&[int(3), text("hash")]),
            Some(Acquisition::NotALock { kind: "hash".into() })
        );
        let invalid = [
            vec![],
            vec![int(0)],
            vec![int(0), int(17)],
            vec![int(0), int(-1), int(0)],
            vec![int(0), int(17), int(2)],
            vec![int(0), int(17), int(0), text("3")],
            vec![int(1), int(-1), int(5), int(5)],
            vec![int(1), int(1), int(5), int(-5)],
            vec![int(2), int(5), int(5)],
            vec![int(4), text("hash")],
        ];
        for reply in invalid {
            assert_eq!(read(&reply), None, "{reply:?}");
        }
        assert!(Acquisition::read(&Value::Nil).is_err());
    }

    #[test]
    fn reads_the_reply_to_a_renewal() {
        let replies = [Value::Int(1), Value::Int(2), Value::Int(0)];
        let read: Vec<_> = replies.iter().map(|reply| renewed(reply).ok()).collect();
        assert_eq!(read, [Some(Owned::Yes), Some(Owned::Contended), Some(Owned::No)]);
        assert_eq!(renewed(&text("NOPERM no")).unwrap_err().to_string(), "NOPERM no");
        assert!(renewed(&Value::Int(3)).is_err());
    }
}
