//! The first commands on a new connection. Apart from the login, they share one round trip.

use std::sync::atomic::Ordering;

use contract::internal::process_label;
use redis::aio::MultiplexedConnection;
use redis::{
    Cmd, ErrorKind, Pipeline, RedisConnectionInfo, RedisError, Value, from_redis_value_ref,
};
use transport::{Purpose, ReplyTimer, reply_timer};

use super::checks;
use super::error::{self, Cause, ErrorReply as _};
use super::state::ConnectionState;

/// The payload of the message that a new connection sends to itself.
pub(super) const TRIAL: &[u8] = b"trial";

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
    let before_trial = commands.len();
    if state.is_resp3 {
        commands.cmd("SUBSCRIBE").arg(&state.inbox);
        // Publish from a script, as a hand-over does. Some services turn a client's `SUBSCRIBE` and `PUBLISH` into
        // their sharded forms, but leave scripts alone. There, a plain `PUBLISH` would arrive although no hand-over
        // does.
        commands.add_command(trial_script(&[], state));
    }
    let count = commands.len();
    let replies = connection.send_packed_commands(&commands, 0, count).await;
    // If the server closed the connection, its earlier error reply says why.
    let mut replies = replies.map_err(|error| refused.unwrap_or(error))?;
    let trial = replies.split_off(before_trial.min(replies.len()));
    let mut replies = replies.into_iter();
    // `SELECT` has to succeed, or this client would take its locks in another database than the others.
    if database != 0 {
        replies.next().unwrap_or(Value::Nil).extract_error()?;
    }
    // Other refusals do not matter: names are for readers of `CLIENT LIST`, and the rest has a fallback.
    state.config.is_named.store(replies.next() == Some(Value::Okay), Ordering::Relaxed);
    state.set_unsharded(replies.next_back().is_some_and(|hello| is_standalone(&hello)));
    timer.restart();
    if state.is_resp3 {
        finish_trial(connection, trial, state).await?;
    }
    Ok(())
}

/// Returns the script that publishes the trial message.
fn trial_script(keys: &[&str], state: &ConnectionState) -> Cmd {
    let mut command = redis::cmd("EVAL");
    command
        .arg(include_str!("lua/trial.lua"))
        .arg(keys.len())
        .arg(keys)
        .arg(&state.inbox)
        .arg(TRIAL);
    command
}

/// Checks that the message that the connection has sent to itself arrives as a push message. `replies` are those to
/// `SUBSCRIBE` and to the script that publishes it.
///
/// Kvrocks accepts RESP3, but sends a message as an ordinary array. The `redis` crate takes that for a reply, and gives
/// each later reply to the request behind its own: a call for a busy lock gets the `OK` for a free one. So the trial
/// has to happen now, while no such request is in flight. If it fails, the connector starts again with RESP2, which
/// never subscribes.
async fn finish_trial(
    mut connection: MultiplexedConnection,
    mut replies: Vec<Value>,
    state: &ConnectionState,
) -> Result<(), RedisError> {
    // Some services refuse a script without keys, so try again with a key. The first try has none, because most nodes
    // of a cluster would redirect it, and some users may not use it. If the second try fails for either reason, keep
    // the first error.
    if let [subscribed, published @ Value::ServerError(_)] = &mut replies[..]
        && !matches!(subscribed, Value::ServerError(_))
    {
        let again =
            connection.send_packed_command(&trial_script(&checks::KEYS[..1], state)).await?;
        let error = again.clone().extract_error().err().map(|error| error::after_sending(&error));
        if error.is_none_or(|error| error.is_rejection() && !error.is(&Cause::ForbiddenKey)) {
            *published = again;
        }
    }
    let arrival = reply_timer::timeout(
        state.config.limits.of(Purpose::PartOfRequest),
        state.trial_arrived.notified(),
    );
    match Value::Array(replies).extract_error() {
        // Without a trial, the connection must not rely on messages. Its waiters poll, so none is sent to it. Newer
        // servers refuse `SUBSCRIBE` while their memory is full, and locks still have to be renewed then. A replica
        // that has lost its master may refuse scripts with `MASTERDOWN`, but can still list the nodes of its cluster.
        Err(error)
            if matches!(error::code(&error), Some("OOM" | "MASTERDOWN"))
                || error::after_sending(&error).is_rejection() =>
        {
            let _ = state.push.set(Err(error::text(&error)));
        }
        Err(error) => return Err(error),
        Ok(Value::Array(replies))
            if matches!(replies[..], [_, Value::Int(_)]) && arrival.await.is_ok() => {}
        Ok(_) => {
            tracing::info!("the server does not send the messages of a channel as push messages");
            return Err((ErrorKind::RESP3NotSupported, "no push messages").into());
        }
    }
    // Redis exempts subscribers from its `timeout` and from `CLIENT KILL TYPE normal`, so only connections with waiters
    // should count as such. The reply does not matter, and awaiting it would cost a round trip.
    let mut unsubscribe = redis::cmd("UNSUBSCRIBE");
    connection.send_packed_command(unsubscribe.arg(&state.inbox).set_no_response(true)).await?;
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
