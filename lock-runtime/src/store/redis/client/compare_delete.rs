//! The command that deletes a key if it holds a given value, where the server has one.

use std::sync::atomic::{AtomicU8, Ordering};

use redis::{Cmd, Value};

use super::connection::Connection;
use super::error::{Kind, Reply};
use super::script::{Call, Script};
use super::wire::{Deletion, Request};
use crate::store::remote::sender::Lane;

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

    fn command(&self, key: &str, value: &[u8]) -> Option<Cmd> {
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

impl Connection {
    /// Deletes `key` if it holds `value`; the reply is 1 if it did, else 0. `script` does the same where the server
    /// has no command for this, or refuses it.
    pub(crate) async fn delete_if_equal(
        &self,
        key: &str,
        value: &[u8],
        script: &'static Script,
    ) -> Reply {
        let known = &self.state().compare_delete;
        if let Some(command) = known.command(key, value) {
            match self.request(Lane::Release, command).await {
                Err(error) if error.is_wrong_type() => return Ok(Value::Int(0)),
                Err(error) if error.is_rejection() => {
                    known.0.store(Dialect::None as u8, Ordering::Relaxed);
                }
                sent => return Ok(sent?.reply),
            }
        }
        if !self.is_asking() {
            match self
                .submit(Lane::Release, Request::Delete(Deletion::new(key, value, script)))
                .await
            {
                Err(error) if error.kind == Kind::NoScript => {}
                sent => return Ok(sent?.reply),
            }
        }
        let command = script.in_full(Call { keys: &[key], args: &[value] });
        Ok(self.request(Lane::Release, command).await?.reply)
    }
}
