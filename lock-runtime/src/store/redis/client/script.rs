//! [`Script`]: a Lua script, which Redis runs atomically.

use std::sync::OnceLock;
use std::time::Duration;

use redis::{Cmd, Value};

use super::connection::Connection;
use super::error::{ClientError, Kind, Reply};
use super::replication::Written;
use super::state::State;
use crate::store::remote::sender::{Lane, Sent};

/// A script. Each call passes all keys that it uses.
#[derive(Debug)]
pub(crate) struct Script {
    code: &'static str,
    hash: OnceLock<String>,
}

/// The keys and the arguments of one call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) keys: &'a [&'a str],
    pub(crate) args: &'a [&'a [u8]],
}

impl Script {
    pub(crate) const fn new(code: &'static str) -> Self {
        Self { code, hash: OnceLock::new() }
    }

    /// Runs the script.
    pub(crate) async fn call(
        &self,
        connection: &Connection,
        lane: Lane<'_>,
        call: Call<'_>,
    ) -> Result<Sent<Value>, ClientError> {
        match connection.request(lane, self.command(connection, call)).await {
            Err(error) if error.kind == Kind::NoScript => {
                Box::pin(connection.request(lane, self.in_full(call))).await
            }
            reply => reply,
        }
    }

    /// Runs the script, as [`Connection::write`].
    pub(crate) async fn write(
        &self,
        connection: &Connection,
        lane: Lane<'_>,
        call: Call<'_>,
    ) -> Result<Written<Value>, ClientError> {
        match connection.write(lane, self.command(connection, call)).await {
            Err(error) if error.kind == Kind::NoScript => {
                connection.write(lane, self.in_full(call)).await
            }
            written => written,
        }
    }

    /// Runs the script once for each call, as [`Connection::write_timed`].
    pub(crate) async fn write_timed(
        &self,
        connection: &Connection,
        calls: &[Call<'_>],
        patience: Duration,
    ) -> Result<Written<Vec<Reply>>, ClientError> {
        let commands = calls.iter().map(|call| self.command(connection, *call));
        let written = connection.write_timed(commands.collect(), patience).await?;
        let is_unknown =
            |reply: &Reply| reply.as_ref().is_err_and(|error| error.kind == Kind::NoScript);
        if !written.reply.iter().any(is_unknown) {
            return Ok(written);
        }
        // All in full, because a proxy may send each call to another server.
        connection
            .write_timed(calls.iter().map(|call| self.in_full(*call)).collect(), patience)
            .await
    }

    fn command(&self, connection: &Connection, call: Call<'_>) -> Cmd {
        command(self.head(connection.state()), call)
    }

    /// Returns the beginning of a command. It has the script in full in its first call on a connection: the server
    /// may be new, and a renewal may have no time for a second round trip.
    pub(super) fn head(&self, state: &State) -> [&str; 2] {
        if state.is_first_call(self.code) { ["EVAL", self.code] } else { ["EVALSHA", self.hash()] }
    }

    /// `EVAL` also adds the script to the server's cache.
    pub(super) fn in_full(&self, call: Call<'_>) -> Cmd {
        command(["EVAL", self.code], call)
    }

    pub(super) fn by_hash(&self, call: Call<'_>) -> Cmd {
        command(["EVALSHA", self.hash()], call)
    }

    fn hash(&self) -> &str {
        self.hash.get_or_init(|| redis::Script::new(self.code).get_hash().to_owned())
    }
}

fn command(head: [&str; 2], Call { keys, args }: Call<'_>) -> Cmd {
    let mut command =
        Cmd::with_capacity(3 + keys.len() + args.len(), 256 + 64 * keys.len().saturating_sub(1));
    command.arg(&head).arg(keys.len()).arg(keys).arg(args);
    command
}

/// A duration as an argument of Redis, which counts in milliseconds: rounded up, and never zero,
/// because an expiry of zero deletes the key.
pub(crate) fn millis(duration: Duration) -> String {
    duration.as_nanos().div_ceil(1_000_000).max(1).to_string()
}
