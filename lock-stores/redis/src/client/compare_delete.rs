//! [`CompareDelete`]: the server's own command for deleting a key if it holds a given value.
//!
//! That is the release of an uncontended lock. Newer servers have a command for it, which costs them less than a
//! script. The handshake asks which one exists.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use redis::{Cmd, Value};

/// A server's own command for this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    /// `DELIFEQ key value`, of Valkey 9.0.
    Delifeq,
    /// `DELEX key IFEQ value`, of Redis 8.4.
    Delex,
}

/// The [`Dialect`] of one connection.
#[derive(Debug, Default)]
pub(super) struct CompareDelete {
    /// Empty before the handshake, and if the server has no such command. The script is used then.
    dialect: OnceLock<Dialect>,
    is_refused: AtomicBool,
}

impl CompareDelete {
    /// Returns the command that asks for both. An error reply counts as neither.
    pub(super) fn request() -> Cmd {
        redis::cmd("COMMAND").arg(&["INFO", "DELIFEQ", "DELEX"]).take()
    }

    /// Reads the reply to [`request`](Self::request): an array for each command that exists, and nil for the others.
    pub(super) fn read_dialect(&self, reply: &Value) {
        let dialect = match reply.as_sequence() {
            Some([Value::Array(_), _]) => Dialect::Delifeq,
            Some([_, Value::Array(_)]) => Dialect::Delex,
            _ => return,
        };
        let _ = self.dialect.set(dialect);
    }

    /// Switches to the script for good. The user may lack the permission, or a proxy may have failed over to an older
    /// server. Trying the command again would cost every release a second round trip.
    pub(super) fn record_refusal(&self) {
        self.is_refused.store(true, Ordering::Relaxed);
    }

    pub(super) fn command(&self, key: &str, value: &[u8]) -> Option<Cmd> {
        let new = || Cmd::with_capacity(4, 16 + key.len() + value.len());
        match self.dialect.get()? {
            _ if self.is_refused.load(Ordering::Relaxed) => None,
            Dialect::Delifeq => Some(new().arg("DELIFEQ").arg(key).arg(value).take()),
            Dialect::Delex => Some(new().arg("DELEX").arg(key).arg("IFEQ").arg(value).take()),
        }
    }
}
