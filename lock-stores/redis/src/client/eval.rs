//! Runs scripts on a connection.
//!
//! A script is called by its hash. The server forgets its scripts at a restart or a `SCRIPT FLUSH`, and then replies
//! `NOSCRIPT` without executing anything. So it is safe to repeat the call with the script in full.

use contract::StoreError;
use contract::internal::StoreErrorExt as _;
use redis::{Cmd, Value, from_redis_value_ref};
use transport::{Lane, Sent};

use super::connection::Connection;
use super::error::{Cause, ErrorReply as _, Reply};
use super::replication::Written;
use super::script::{Call, Script, command};
use super::wire::{Deletion, Request};

/// Lists the commands of a lock that scripts may not run.
pub(super) static CHECK: Script = Script::new(include_str!("lua/check.lua"));

impl Script {
    /// Runs the script.
    pub(crate) async fn call(
        &self,
        connection: &Connection,
        lane: Lane<'_>,
        call: Call<'_>,
    ) -> Result<Sent<Value>, StoreError> {
        let script = self.named();
        let error = match connection.request(lane, script.command(connection, call)).await {
            Ok(Sent { at, reply }) => return Ok(Sent { at, reply: own(connection, call, reply)? }),
            Err(error) => error,
        };
        let in_full = || connection.request(lane, script.in_full(call));
        // Boxed, so that this rare case does not enlarge the future of every call.
        let Sent { at, reply } = Box::pin(recover(connection, call, error, in_full)).await?;
        Ok(Sent { at, reply: own(connection, call, reply)? })
    }

    /// Runs the script, as [`Connection::write`].
    pub(crate) async fn write(
        &self,
        connection: &Connection,
        lane: Lane<'_>,
        call: Call<'_>,
    ) -> Result<Written<Value>, StoreError> {
        let script = self.named();
        let own_reply = |written: Written<Value>| {
            Ok(Written { reply: own(connection, call, written.reply)?, ..written })
        };
        let error = match connection.write(lane, script.command(connection, call)).await {
            Ok(written) => return own_reply(written),
            Err(error) => error,
        };
        let in_full = || connection.write(lane, script.in_full(call));
        own_reply(Box::pin(recover(connection, call, error, in_full)).await?)
    }

    /// Runs the script once for each call, together and in the lane of renewals.
    pub(crate) async fn renew(
        &self,
        connection: &Connection,
        calls: &[Call<'_>],
    ) -> Result<Written<Vec<Reply>>, StoreError> {
        let script = self.named();
        let commands = calls.iter().map(|call| script.command(connection, *call));
        let mut written = connection.write_all(Lane::Renewal, commands.collect()).await?;
        let is_unknown =
            |reply: &Reply| reply.as_ref().is_err_and(|error| error.is(&Cause::NoScript));
        if written.reply.iter().any(is_unknown) {
            // All in full, because a proxy may send each call to another server.
            let commands = calls.iter().map(|call| script.in_full(*call));
            written = connection.write_all(Lane::Renewal, commands.collect()).await?;
        }
        let replies = written.reply.into_iter().zip(calls);
        let reply = replies.map(|(reply, call)| own(connection, *call, reply?)).collect();
        Ok(Written { reply, ..written })
    }

    fn command(&self, connection: &Connection, call: Call<'_>) -> Cmd {
        command(self.head(connection.state()), call)
    }
}

/// Returns the reply to a call. If it names another request, the connection is given up, because the replies behind it
/// are probably out of step too.
fn own(connection: &Connection, call: Call<'_>, reply: Value) -> Reply {
    call.own_reply(reply).inspect_err(|_| connection.state().record_misfit())
}

/// Goes on after the call of a script has failed: repeats it if the server lacks the script, and finds out the name of
/// a command that the script may not run. The server's own error has only the hash of the script and a line number.
async fn recover<T, F: Future<Output = Result<T, StoreError>>>(
    connection: &Connection,
    call: Call<'_>,
    error: StoreError,
    in_full: impl FnOnce() -> F,
) -> Result<T, StoreError> {
    let result = if error.is(&Cause::NoScript) { in_full().await } else { Err(error) };
    let error = match result {
        Err(error) if error.is(&Cause::ForbiddenInScript) => error,
        result => return result,
    };
    // With the keys of the call, the check goes to the same server, and the user is known to have access to them.
    let checked =
        connection.call(&CHECK.in_full(Call { args: check_args(connection), ..call })).await;
    let commands = checked.map(|reply| refused_commands(&reply).join(", ")).unwrap_or_default();
    if commands.is_empty() {
        return Err(error);
    }
    Err(error.map_message(|message| format!("scripts may not run {commands}: {message}")))
}

/// Returns the arguments of [`CHECK`].
pub(super) fn check_args(connection: &Connection) -> &'static [&'static [u8]] {
    if connection.state().config.is_cluster { &[b"1"] } else { &[b"0"] }
}

/// Reads the reply of [`CHECK`].
pub(super) fn refused_commands(reply: &Value) -> Vec<String> {
    from_redis_value_ref(reply).unwrap_or_default()
}

impl Connection {
    /// Deletes `key` if it holds `value`; the reply is 1 if it did, else 0. `script` does that for one key.
    pub(crate) async fn delete_if_equal(
        &self,
        key: &str,
        value: &[u8],
        script: &'static Script,
    ) -> Reply {
        // As a `Delete`, it can share one script with the other releases of its batch. But that request cannot carry
        // `ASKING`, so a slot that is being moved gets a script of its own.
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
