//! Running scripts on a connection: by their hash, and in full if the server does not know it.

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
        patience: Duration,
    ) -> Result<Written<Vec<Reply>>, StoreError> {
        let commands = calls.iter().map(|call| self.command(connection, *call));
        let written = connection.write_timed(commands.collect(), patience).await?;
        let is_unknown =
            |reply: &Reply| reply.as_ref().is_err_and(|error| error.is(&Cause::NoScript));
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
                Err(error) if error.is(&Cause::WrongType) => return Ok(Value::Int(0)),
                Err(error) if error.is_rejection() => {
                    known.note_refusal();
                }
                sent => return Ok(sent?.reply),
            }
        }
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
