//! The command that deletes a key if it holds a given value, where the server has one.

use std::sync::atomic::{AtomicU8, Ordering};

use redis::{Cmd, Value};

/// A server's own command for this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    None,
    /// `DELIFEQ key value`, of Valkey 9.0.
    Delifeq,
    /// `DELEX key IFEQ value`, of Redis 8.4.
    Delex,
}

/// What is known about one connection. A failover behind a proxy may lead to a server without the
/// command, and permissions may change: a refusal is remembered.
#[derive(Debug)]
pub(super) struct CompareDelete(AtomicU8);

impl CompareDelete {
    const DIALECTS: [Dialect; 3] = [Dialect::None, Dialect::Delifeq, Dialect::Delex];

    /// The state before the reply to [`request`](Self::request).
    pub(super) fn unknown() -> Self {
        Self(AtomicU8::new(Dialect::None as u8))
    }

    /// The request for both commands. An error in the reply means that the server has neither.
    pub(super) fn request() -> Cmd {
        redis::cmd("COMMAND").arg(&["INFO", "DELIFEQ", "DELEX"]).take()
    }

    pub(super) fn record(&self, reply: &Value) {
        let dialect = match reply {
            Value::Array(known) => match &known[..] {
                [Value::Array(_), _] => Dialect::Delifeq,
                [_, Value::Array(_)] => Dialect::Delex,
                _ => Dialect::None,
            },
            _ => Dialect::None,
        };
        self.0.store(dialect as u8, Ordering::Relaxed);
    }

    pub(super) fn note_refusal(&self) {
        self.0.store(Dialect::None as u8, Ordering::Relaxed);
    }

    pub(super) fn command(&self, key: &str, value: &[u8]) -> Option<Cmd> {
        let new = || Cmd::with_capacity(4, 16 + key.len() + value.len());
        match self.dialect() {
            Dialect::None => None,
            Dialect::Delifeq => Some(new().arg("DELIFEQ").arg(key).arg(value).take()),
            Dialect::Delex => Some(new().arg("DELEX").arg(key).arg("IFEQ").arg(value).take()),
        }
    }

    fn dialect(&self) -> Dialect {
        let index = usize::from(self.0.load(Ordering::Relaxed));
        Self::DIALECTS.get(index).copied().unwrap_or(Dialect::None)
    }
}
