//! Turns the errors of Redis into [`StoreError`]s: was the command executed, can a retry help, and what can an operator
//! do about it?
//!
//! An error reply counts as "not executed" only if it is listed here. Any other is an unknown outcome, because a script
//! may have failed halfway, or a proxy after forwarding the command. Assuming the opposite could leave a lock held.
//!
//! Redis gives many errors the same code, `ERR`, and proxies do too. So this file has to search some texts. It does so
//! once, where the reply is read, and attaches a [`Cause`] for the rest of the code.

use contract::StoreError;
use contract::internal::{ForbiddenCommand, StoreErrorExt as _, Variant};
use redis::{ConnectionAddr, ConnectionInfo, ErrorKind, RedisError, Value};
use transport::NO_BACKEND;

/// Codes of error replies to commands that were not executed; a retry may succeed.
const TEMPORARY: [&str; 7] =
    ["BUSY", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "MISCONF", "NOREPLICAS", "OOM"];

/// Codes of error replies to commands that were not executed; no retry succeeds. `FENCE` comes from our own scripts.
const PERMANENT: [&str; 6] = ["CROSSSLOT", "DENIED", "FENCE", "NOPERM", "WRONGPASS", "WRONGTYPE"];

/// Texts of error replies to commands that the server, or a proxy, does not know in this form. They have no code.
const REJECTED: [&str; 5] = [
    "unknown command",
    "unsupported command",
    "wrong number of arguments for",
    "bad lua script",
    "eval/evalsha command keys must",
];

/// The error reply of Envoy to a command that it has not forwarded.
const NOT_FORWARDED: &str = "no upstream host";

/// Texts of error replies to a script that has called a command which it may not run. They have no code, and before
/// Redis 7 they follow the hash of the script. Redis 7.0 and earlier use the first for a missing permission, later
/// versions and Valkey the second.
const FORBIDDEN_IN_SCRIPT: [&str; 5] = [
    "The user executing the script can't",
    "ACL failure in script",
    "command called from script",
    "command called from Lua script",
    "command is not allowed from script",
];

/// Texts of error replies that show a mistake in the URL, in lower case. They have no code.
const WRONG_URL: [&str; 5] = [
    NO_SUCH_DATABASE,
    SELECT_IN_CLUSTER,
    "invalid password",
    "cluster mode is not enabled",
    NO_CLUSTER,
];
const NO_SUCH_DATABASE: &str = "db index is out of range";
const SELECT_IN_CLUSTER: &str = "select is not allowed in cluster mode";
const NO_CLUSTER: &str = "cluster support disabled";

/// The advice for a missing permission.
pub(super) const SEE_PERMISSIONS: &str =
    "the page on Redis in the documentation lists the required permissions";

/// The reply to one command.
pub(crate) type Reply = Result<Value, StoreError>;

/// The typed cause of a [`StoreError`] for which the server, or a proxy, sent an error reply.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Not executed: the node at this address owns the slot.
    Moved(String),
    /// Not executed: the slot is being moved to the node at this address, which executes this command.
    Ask(String),
    /// Not executed: the keys of the slot are being moved. `join.lua` also sends this, before it queues the caller.
    TryAgain,
    /// Not executed: the server needs the script in full.
    NoScript,
    /// Not executed, and the pool replaces the connection: a new one may work.
    Stale,
    /// Not executed: the master has fewer replicas than its `min-replicas-to-write`.
    NoReplicas,
    /// The key holds another type than the command expects.
    WrongType,
    /// The user may run the command, but not with these keys.
    ForbiddenKey,
    /// A script has called a command that the user, or any script, may not run.
    ForbiddenInScript,
    /// Any other error reply.
    Other,
}

/// Looks up what Redis has replied in a [`StoreError`].
pub(crate) trait ErrorReply {
    /// Whether the error reply had this cause.
    fn is(&self, cause: &Cause) -> bool;

    /// Whether the server, or a proxy, replied with an error that is not known to be temporary.
    fn is_rejection(&self) -> bool;

    /// Whether neither node would run the request, because its slot is moving from one to the other.
    fn is_slot_moving(&self) -> bool;
}

impl ErrorReply for StoreError {
    fn is(&self, cause: &Cause) -> bool {
        self.find_cause() == Some(cause)
    }

    fn is_rejection(&self) -> bool {
        self.is_refused() || self.may_have_run() && self.find_cause::<Cause>().is_some()
    }

    fn is_slot_moving(&self) -> bool {
        matches!(self.find_cause(), Some(Cause::Ask(_) | Cause::TryAgain))
    }
}

/// Returns the error for a reply that no Redis server sends.
pub(crate) fn unexpected(reply: &Value) -> StoreError {
    let reply = format!("{reply:?}");
    StoreError::unknown(format!("unexpected reply from the server: {reply:.200}"))
}

/// Classifies an error while connecting with these settings: no command was executed.
pub(crate) fn while_connecting(error: &RedisError, settings: &ConnectionInfo) -> StoreError {
    match error.kind() {
        _ if quotes_password(error, settings) => {
            StoreError::refused("the server does not accept the login")
        }
        _ if is_refusal(error) => StoreError::refused(explained(error)),
        _ if error.is_timeout() => StoreError::no_connection(),
        // Before the TLS handshake, a server has no way to send its error.
        _ if is_closed(error) && matches!(settings.addr(), ConnectionAddr::TcpTls { .. }) => {
            StoreError::not_executed(format!(
                "the server closed the connection before the TLS handshake; {NO_BACKEND}; if not, the server may have \
                 reached its `maxclients`",
            ))
        }
        _ if is_closed(error) => StoreError::not_executed(format!(
            "the server closed the connection without a reply; {NO_BACKEND}; a proxy that closes it at \
             `HELLO` or `CLIENT`, such as twemproxy, cannot be used",
        )),
        _ => StoreError::not_executed(explained(error)),
    }
}

/// Classifies an error after a command was passed to the connection.
pub(crate) fn after_sending(error: &RedisError) -> StoreError {
    let Some(code) = code(error) else {
        let variant =
            if error.is_io_error() { StoreError::Disconnected } else { StoreError::Unknown };
        return StoreError::new(variant, explained(error));
    };
    let cause = cause_of(code, error);
    let variant: Variant = match code {
        "MOVED" | "ASK" | "TRYAGAIN" | "NOSCRIPT" => StoreError::NotExecuted,
        _ if cause == Cause::Stale || TEMPORARY.contains(&code) => StoreError::NotExecuted,
        _ if PERMANENT.contains(&code) || cause == Cause::ForbiddenInScript => StoreError::Refused,
        _ if is_rejected(error) || is_wrong_url(error) => StoreError::Refused,
        _ if text(error) == NOT_FORWARDED => StoreError::NotExecuted,
        // A proxy may have forwarded the command before it failed.
        _ => StoreError::Unknown,
    };
    let classified = StoreError::new(variant, explained(error));
    if code == "NOPERM" && text(error).contains("no permissions to run") {
        return classified.with_cause(ForbiddenCommand);
    }
    classified.with_cause(cause)
}

/// Adds the address of the server that reported the error.
pub(crate) fn with_address(error: StoreError, address: &str) -> StoreError {
    error.map_message(|message| format!("{address}: {message}"))
}

/// Returns the code of an error reply, such as `READONLY`.
///
/// Before Redis 7, the error of a command in a script is wrapped, and its code is only in the text:
///
/// ```text
/// ERR Error running script (call to f_0): @user_script:28: @user_script: 28: -NOREPLICAS Not enough good replicas …
/// ```
///
/// If the script has caught the error and returns it, the reply begins at the second `@user_script`. In both forms, the
/// code is the first word in capitals that follows a `: `. Without such a word, this returns the outer code.
pub(super) fn code(error: &RedisError) -> Option<&str> {
    let (outer, detail) = (error.code()?, error.detail().unwrap_or_default());
    if outer != "@user_script:" && !detail.starts_with("Error running script") {
        return Some(outer);
    }
    let mut first_words =
        detail.split(": ").filter_map(|part| part.trim_start_matches('-').split(' ').next());
    let is_code =
        |word: &&str| word.len() > 1 && word.bytes().all(|byte| byte.is_ascii_uppercase());
    Some(first_words.find(is_code).unwrap_or(outer))
}

fn cause_of(code: &str, error: &RedisError) -> Cause {
    let node = || error.redirect_node().map(|(address, _)| address.to_owned());
    // Not the raw detail, which may quote a key or the name of the user, and so contain any of the words below.
    let text = text(error);
    match code {
        "MOVED" => node().map_or(Cause::Other, Cause::Moved),
        "ASK" => node().map_or(Cause::Other, Cause::Ask),
        "TRYAGAIN" => Cause::TryAgain,
        "NOSCRIPT" => Cause::NoScript,
        "NOREPLICAS" => Cause::NoReplicas,
        _ if breaks_connection(error) => Cause::Stale,
        // By the text, because other servers than Redis wrap this error in their own ways.
        _ if text.contains("WRONGTYPE") => Cause::WrongType,
        // A forbidden key and a forbidden command have the same code, `NOPERM`.
        _ if text.contains("permissions to access") && text.contains("key") => Cause::ForbiddenKey,
        _ if is_forbidden_in_script(error) => Cause::ForbiddenInScript,
        _ => Cause::Other,
    }
}

/// The text of an error, as the server wrote it, but without user and password: Redis quotes the
/// beginning of a command that it does not know, and names the user who lacks a permission.
pub(crate) fn text(error: &RedisError) -> String {
    let text = match (error.code(), error.detail()) {
        (Some("ERR"), Some(detail)) => detail.to_owned(),
        (Some(code), detail) => format!("{code} {}", detail.unwrap_or_default()),
        (None, _) if error.kind() == ErrorKind::Parse => {
            "the server does not speak the Redis protocol".to_owned()
        }
        (None, _) => error.to_string().replace(" - InvalidClientConfig", ""),
    };
    // What follows the second text is a list of ways to configure the server.
    let ends = [", with args beginning with", " If you want to connect from external computers"];
    let text = ends.iter().fold(&*text, |text, end| text.split(end).next().unwrap_or_default());
    let text = text.trim_end_matches(['.', ' ']);
    if let Some((user, what)) = text.split_once(" has no permissions")
        && let Some(at) = user.find("User ")
    {
        return format!("{}this user has no permissions{what}", &user[..at]);
    }
    text.to_owned()
}

/// Whether the error contains the password: some servers quote the command that they reject.
pub(crate) fn quotes_password(error: &RedisError, settings: &ConnectionInfo) -> bool {
    // A reply cannot repeat the line end of a password that was read from a file, and `text` cuts off a full stop.
    let password = settings.redis_settings().password().unwrap_or_default();
    let password = password.trim_end().trim_end_matches('.');
    let text = text(error);
    // An error of the operating system may contain a short password by chance, such as `111`.
    !text.contains("(os error ") && !password.is_empty() && text.contains(password)
}

/// Whether connecting failed for a permanent reason.
pub(crate) fn is_refusal(error: &RedisError) -> bool {
    matches!(code(error), Some("DENIED" | "WRONGPASS" | "NOAUTH" | "NOPERM"))
        || matches!(error.kind(), ErrorKind::AuthenticationFailed | ErrorKind::InvalidClientConfig)
        // A password was sent to a server that has none. This error has no code.
        || error.detail().is_some_and(|detail| detail.contains("AUTH"))
        || transport::rejects_certificate(error)
        // The crate reports a connection that ends in the middle of a reply in the same way as another protocol.
        || error.kind() == ErrorKind::Parse && !error.to_string().contains("end of input")
        || is_rejected(error)
        || is_wrong_url(error)
}

/// Whether the connection was closed, after it had been accepted.
pub(crate) fn is_closed(error: &RedisError) -> bool {
    error.is_connection_dropped() && !error.is_connection_refusal()
}

/// Whether the server, or a proxy, did not execute a command because it does not know it, or not in
/// this form. A script that calls an unknown command has another text.
pub(crate) fn is_rejected(error: &RedisError) -> bool {
    let text = text(error).to_ascii_lowercase();
    REJECTED.iter().any(|rejected| text.starts_with(rejected))
}

fn is_forbidden_in_script(error: &RedisError) -> bool {
    let text = text(error);
    FORBIDDEN_IN_SCRIPT.iter().any(|forbidden| text.contains(forbidden))
}

fn is_wrong_url(error: &RedisError) -> bool {
    let text = text(error).to_ascii_lowercase();
    WRONG_URL.iter().any(|wrong| text.contains(wrong))
}

/// Whether the connection is useless after this error. A read-only server was demoted, and its name
/// may lead to the new master by now; a server that demands a login has forgotten the previous one.
pub(crate) fn breaks_connection(error: &RedisError) -> bool {
    matches!(code(error), None | Some("NOAUTH" | "READONLY"))
}

/// Whether the server does not know RESP3: Redis before 6, and some proxies.
pub(crate) fn is_resp3_unknown(error: &RedisError) -> bool {
    error.kind() == ErrorKind::RESP3NotSupported
        || error.code() == Some("NOPROTO")
        || is_rejected(error) && text(error).to_ascii_lowercase().contains("hello")
}

/// Whether the server does not know the first command of a request about a lock, as a sentinel does not.
fn lacks_data_commands(error: &RedisError) -> bool {
    let text = text(error);
    let name = text.strip_prefix("unknown command ").map(|name| name.trim_matches(['\'', '`']));
    matches!(name, Some("SET" | "EVAL" | "EVALSHA" | "SELECT"))
}

/// The text of an error, with advice if there is any.
fn explained(error: &RedisError) -> String {
    let advice = match code(error) {
        Some("WRONGPASS" | "NOAUTH") => "check the user and the password",
        code if code == Some("NOPERM") || is_forbidden_in_script(error) => SEE_PERMISSIONS,
        Some("ERR") if text(error).contains(NO_CLUSTER) => "use redis:// for a single server",
        Some("ERR") if lacks_data_commands(error) => {
            "if this server is a sentinel, use redis-sentinel://"
        }
        Some("ERR") if text(error).to_ascii_lowercase().contains(SELECT_IN_CLUSTER) => {
            "this server is a cluster node; use redis-cluster://host:port, without a database"
        }
        Some("ERR") if text(error).to_ascii_lowercase().contains(NO_SUCH_DATABASE) => {
            "use a lower database number in the URL, or for a cluster redis-cluster://host:port, without a database"
        }
        Some("MOVED") => "this server is a cluster node; use redis-cluster://",
        Some("ASK" | "TRYAGAIN") => "its slot is being moved to another node",
        Some("CLUSTERDOWN") => "a part of the cluster is missing",
        Some("READONLY") => "this server is a replica; use the address of its master",
        Some("FENCE") => "delete the key unless something else uses it",
        Some("WRONGTYPE") => {
            "a helper key of the lock is used for something else: \
             `{key}:queue`, `{key}:waiting` or `lock-runtime:fence:{…}`; \
             if your data has the name of the queue, use another `key_prefix`"
        }
        Some("OOM") => "the server has reached its `maxmemory`",
        Some("MISCONF" | "NOREPLICAS") => "the server accepts no writes in this state",
        Some("DENIED") => "give the server a password",
        None if error.is_connection_refusal() => "is a server running there?",
        _ => return text(error),
    };
    format!("{}; {advice}", text(error))
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::mem::discriminant;

    use redis::IntoConnectionInfo as _;

    use super::*;

    fn connecting(error: impl Into<RedisError>, url: &str) -> StoreError {
        while_connecting(&error.into(), &url.into_connection_info().unwrap())
    }

    #[test]
    fn takes_no_cause_from_a_quoted_key_or_user() {
        for (reply, cause) in [
            ("ERR unknown command 'DELEX', with args beginning with: 'WRONGTYPE' ", Cause::Other),
            ("NOPERM User valkey has no permissions to access the 'a' channel", Cause::Other),
            ("NOPERM User app has no permissions to access the 'a' key", Cause::ForbiddenKey),
            ("WRONGTYPE Operation against a key holding the wrong kind of value", Cause::WrongType),
            (
                "ERR Error running script (call to f_1): @user_script:2: @user_script: 2: -READONLY You can't write \
                 against a read only replica.",
                Cause::Stale,
            ),
            ("ERR Error running script: WRONGTYPE Operation against a key", Cause::WrongType),
        ] {
            let value = redis::parse_redis_value(format!("-{reply}\r\n").as_bytes()).unwrap();
            let error = after_sending(&value.extract_error().unwrap_err());
            assert_eq!(error.find_cause(), Some(&cause), "{reply}");
        }
    }

    #[test]
    fn classifies_the_wrapped_errors_of_redis_6_like_plain_ones() {
        let classify = |reply: &str| {
            let value = redis::parse_redis_value(format!("-{reply}\r\n").as_bytes()).unwrap();
            after_sending(&value.extract_error().unwrap_err())
        };
        let advice = |error: &StoreError| error.to_string().split("; ").nth(1).map(str::to_owned);
        for reply in [
            "NOREPLICAS Not enough good replicas to write.",
            "READONLY You can't write against a read only replica.",
            "OOM command not allowed when used memory > 'maxmemory'.",
            "MISCONF Errors writing to the AOF file: No space left on device",
            "WRONGTYPE Operation against a key holding the wrong kind of value",
        ] {
            let plain = classify(reply);
            for wrapping in [
                "ERR Error running script (call to f_0): @user_script:28: @user_script: 28: -",
                "ERR Error running script (call to f_0): @user_script:28: ",
                "@user_script: 28: -",
            ] {
                let wrapped = classify(&format!("{wrapping}{reply}"));
                assert_eq!(discriminant(&wrapped), discriminant(&plain), "{wrapped}");
                assert_eq!(wrapped.find_cause::<Cause>(), plain.find_cause(), "{wrapped}");
                assert_eq!(advice(&wrapped), advice(&plain));
            }
        }
        for reply in [
            "ERR Error running script (call to f_0): @user_script:3: user_script:3: attempt to compare nil",
            "ERR Error running script",
            "ERR the key 'a: OOM b' is not known",
        ] {
            assert!(classify(reply).may_have_run(), "{reply}");
        }
    }

    #[test]
    fn hides_a_password_that_the_server_quotes() {
        for url in ["redis://:hunter2@a", "redis://:hunter2%0D%0A@a", "redis://:hunter2.@a"] {
            let quoted = (ErrorKind::Io, "rejected", "HELLO 3 AUTH default hunter2.".to_owned());
            let error = connecting(quoted, url);
            assert!(error.is_refused());
            assert_eq!(error.to_string(), "the server does not accept the login");
        }
    }

    #[test]
    fn does_not_take_the_number_of_an_error_for_a_password() {
        let refused = io::Error::from_raw_os_error(111);
        assert!(matches!(connecting(refused, "redis://:111@a"), StoreError::NotExecuted(_)));
    }

    #[test]
    fn does_not_take_advice_for_a_quoted_password() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        let error = connecting(refused, "redis://:server@a");
        assert!(matches!(error, StoreError::NotExecuted(_)));
        assert!(error.to_string().ends_with("is a server running there?"), "{error}");
    }
}
