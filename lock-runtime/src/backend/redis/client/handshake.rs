//! The first commands on a new connection. Apart from the login, they share one round trip.

use std::time::Instant;

use redis::aio::MultiplexedConnection;
use redis::{Pipeline, RedisConnectionInfo, RedisError, Value, from_redis_value_ref};

use super::compare_delete::CompareDelete;
use super::error;
use super::state::ConnectionState;
use crate::backend::remote::reply_timer::ReplyTimer;
use crate::sync::lock;
use crate::token::process_label;

/// Logs in unless `HELLO` has, selects the database, names the connection, and finds out what the server can do.
pub(super) async fn handshake(
    mut connection: MultiplexedConnection,
    settings: &RedisConnectionInfo,
    state: &ConnectionState,
    timer: &ReplyTimer,
) -> Result<(), RedisError> {
    let refused =
        if state.is_resp3 { None } else { first_resp2_command(&connection, settings).await? };
    timer.restart();
    let database = settings.db();
    let mut commands = Pipeline::new();
    if database != 0 {
        commands.cmd("SELECT").arg(database);
    }
    commands.cmd("CLIENT").arg("SETNAME").arg(&state.config.client_name);
    let library = format!("lock-runtime({})", process_label());
    for (name, value) in [("LIB-NAME", &*library), ("LIB-VER", env!("CARGO_PKG_VERSION"))] {
        commands.cmd("CLIENT").arg("SETINFO").arg(name).arg(value);
    }
    if state.is_resp3 {
        commands.cmd("HELLO").arg(3); // again, because the crate discards the first reply
    }
    commands.add_command(CompareDelete::request());
    let (sent, count) = (Instant::now(), commands.len());
    let replies = connection.send_packed_commands(&commands, 0, count).await;
    // If the server closed the connection, its earlier error reply says why.
    let mut replies = replies.map_err(|error| refused.unwrap_or(error))?.into_iter();
    // `SELECT` has to succeed, or this client would take its locks in another database than the others.
    if database != 0 {
        replies.next().unwrap_or(Value::Nil).extract_error()?;
    }
    // Other refusals do not matter: names are for readers of `CLIENT LIST`, and the rest has a fallback.
    state.compare_delete.record(&replies.next_back().unwrap_or(Value::Nil));
    state.set_unsharded(replies.next_back().is_some_and(|hello| is_standalone(&hello)));
    *lock(&state.round_trip) = sent.elapsed();
    Ok(())
}

/// Whether a reply to `HELLO` is that of a server that keeps all keys. The command needs no permission.
fn is_standalone(hello: &Value) -> bool {
    let Value::Map(fields) = hello else { return false };
    let is = |value, text| from_redis_value_ref::<String>(value).is_ok_and(|value| value == text);
    let has = |name, text| fields.iter().any(|(key, value)| is(key, name) && is(value, text));
    has("mode", "standalone") && (has("server", "redis") || has("server", "valkey"))
}

/// Sends the first command alone: the login, or else a `PING`. That way, the error of a server that closes the
/// connection after one reply is not lost.
///
/// An error reply to `PING` is returned as a value. It may only mean that the user lacks this permission, and matters
/// only if the connection ends after it.
async fn first_resp2_command(
    connection: &MultiplexedConnection,
    settings: &RedisConnectionInfo,
) -> Result<Option<RedisError>, RedisError> {
    let call = async |command: &str, args: &[&str]| {
        let command = redis::cmd(command).arg(args).take();
        connection.clone().send_packed_command(&command).await?.extract_error()
    };
    let Some(password) = settings.password() else {
        return match call("PING", &[]).await {
            Err(error) if matches!(error.code(), None | Some("NOAUTH")) => Err(error),
            greeted => Ok(greeted.err()),
        };
    };
    let login = match settings.username() {
        Some(user) => call("AUTH", &[user, password]).await,
        None => call("AUTH", &[password]).await,
    };
    match login {
        // Redis before 6 knows no users, and has no code for this error.
        Err(error) if error::text(&error).starts_with("wrong number of arguments") => {
            call("AUTH", &[password]).await.map(|_| None)
        }
        login => login.map(|_| None),
    }
}
