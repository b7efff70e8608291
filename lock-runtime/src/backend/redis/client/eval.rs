//! Runs scripts on a connection.
//!
//! A script is called by its hash. The server forgets its scripts at a restart or a `SCRIPT FLUSH`, and then replies
//! `NOSCRIPT` without executing anything. So it is safe to repeat the call with the script in full.

use std::time::Duration;

use redis::{Cmd, Value};

use super::connection::Connection;
use super::error::{Cause, ErrorReply as _, Reply};
use super::replication::Written;
use super::script::{Call, Script, command};
use super::wire::{Deletion, Request};
use crate::backend::remote::sender::{Lane, Sent};
use crate::store::StoreError;

impl Script {
    /// Runs the script.
    pub(crate) async fn call(
        &self,
        connection: &Connection,
        lane: Lane<'_>,
        call: Call<'_>,
    ) -> Result<Sent<Value>, StoreError> {
        match connection.request(lane, self.command(connection, call)).await {
            Err(error) if error.is(&Cause::NoScript) => {
                // Boxed, so that this rare case does not enlarge the future of every call.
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
    ) -> Result<Written<Value>, StoreError> {
        match connection.write(lane, self.command(connection, call)).await {
            Err(error) if error.is(&Cause::NoScript) => {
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
        suspect_after: Duration,
    ) -> Result<Written<Vec<Reply>>, StoreError> {
        let commands = calls.iter().map(|call| self.command(connection, *call));
        let written = connection.write_timed(commands.collect(), suspect_after).await?;
        let is_unknown =
            |reply: &Reply| reply.as_ref().is_err_and(|error| error.is(&Cause::NoScript));
        if !written.reply.iter().any(is_unknown) {
            return Ok(written);
        }
        // All in full, because a proxy may send each call to another server.
        connection
            .write_timed(calls.iter().map(|call| self.in_full(*call)).collect(), suspect_after)
            .await
    }

    fn command(&self, connection: &Connection, call: Call<'_>) -> Cmd {
        command(self.head(connection.state()), call)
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
                // A key of another type does not hold the value. The script gives the same answer.
                Err(error) if error.is(&Cause::WrongType) => return Ok(Value::Int(0)),
                Err(error) if error.is_rejection() => {
                    known.record_refusal();
                }
                sent => return Ok(sent?.reply),
            }
        }
        // As a `Delete`, it can share one script with the other releases of its batch. But that request cannot carry
        // `ASKING`, so a slot that is being moved takes the last way.
        if !self.is_asking() {
            match self
                .submit(Lane::Release, Request::Delete(Deletion::new(key, value, script)))
                .await
            {
                Err(error) if error.is(&Cause::NoScript) => {}
                sent => return Ok(sent?.reply),
            }
        }
        let command = script.in_full(Call { keys: &[key], args: &[value] });
        Ok(self.request(Lane::Release, command).await?.reply)
    }
}
