//! [`ClientError`]: why a command failed, whether it was executed, whether a retry may help, and
//! what an operator can do about it.

use std::fmt;

use redis::{ConnectionAddr, ConnectionInfo, ErrorKind, RedisError, Value};

use crate::clock::timed_out;
use crate::store::remote::sender::SendError;
use crate::store::remote::{self, SharedError};

/// Codes of error replies to commands that were not executed; a retry may succeed.
const TEMPORARY: [&str; 7] =
    ["BUSY", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "MISCONF", "NOREPLICAS", "OOM"];

/// Codes of error replies to commands that were not executed; no retry succeeds.
const PERMANENT: [&str; 6] = ["CROSSSLOT", "DENIED", "FENCE", "NOPERM", "WRONGPASS", "WRONGTYPE"];

/// Texts of error replies to commands that the server, or a proxy, does not know in this form.
const REJECTED: [&str; 5] = [
    "unknown command",
    "unsupported command",
    "wrong number of arguments for",
    "bad lua script",
    "eval/evalsha command keys must",
];

/// The error reply of Envoy to a command that it has not forwarded.
const NOT_FORWARDED: &str = "no upstream host";

/// The reply to one command.
pub(crate) type Reply = Result<Value, ClientError>;

/// Why a command failed, or why there is no connection.
#[derive(Debug, Clone)]
pub(crate) struct ClientError {
    pub(crate) kind: Kind,
    message: String,
}

/// What is known about the command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Not executed: the node at this address owns the slot.
    Moved(String),
    /// Not executed: the slot is being moved to the node at this address, which executes this
    /// command.
    Ask(String),
    /// Not executed: the keys of the slot are being moved.
    TryAgain,
    /// Not executed: the server needs the script in full.
    NoScript,
    /// Not executed, and a retry cannot help.
    Refused,
    /// Not executed, and a retry may help.
    NotExecuted,
    /// Not executed, and the connection is given up: a new one may work.
    Stale,
    /// The connection broke before the reply.
    Disconnected,
    /// The server, or a proxy, replied with an error that does not say whether it was executed.
    Failed,
    /// The reply is missing or makes no sense.
    Unknown,
}

impl ClientError {
    fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Self::new(Kind::Refused, message)
    }

    pub(crate) fn not_executed(message: impl Into<String>) -> Self {
        Self::new(Kind::NotExecuted, message)
    }

    pub(crate) fn disconnected(message: impl Into<String>) -> Self {
        Self::new(Kind::Disconnected, message)
    }

    pub(crate) fn unknown(message: impl Into<String>) -> Self {
        Self::new(Kind::Unknown, message)
    }

    /// The error of a command whose reply did not arrive in time.
    pub(crate) fn no_reply() -> Self {
        Self::unknown(timed_out("no reply"))
    }

    /// The error of a reply that no Redis server sends.
    pub(crate) fn unexpected(reply: &Value) -> Self {
        let reply = format!("{reply:?}");
        Self::unknown(format!("unexpected reply from the server: {reply:.200}"))
    }

    /// Classifies an error while connecting with these settings: no command was executed.
    pub(crate) fn connecting(error: &RedisError, settings: &ConnectionInfo) -> Self {
        match error.kind() {
            _ if quotes_password(error, settings) => {
                Self::refused("the server does not accept the login")
            }
            _ if is_refusal(error) => Self::refused(explained(error)),
            ErrorKind::Parse => Self::not_executed("the server does not speak the Redis protocol"),
            _ if error.is_timeout() => Self::not_executed(timed_out("no connection")),
            // Over TLS, a server cannot say why.
            _ if is_closed(error) && matches!(settings.addr(), ConnectionAddr::TcpTls { .. }) => {
                Self::not_executed(
                    "the server closed the connection before the TLS handshake; it may have reached \
                     its `maxclients`",
                )
            }
            _ if is_closed(error) => Self::not_executed(
                "the server closed the connection without a reply; a proxy that does so at \
                 `HELLO`, `CLIENT` or `COMMAND`, such as twemproxy, cannot be used",
            ),
            _ => Self::not_executed(explained(error)),
        }
    }

    /// Classifies an error after a command was passed to the connection.
    pub(crate) fn sending(error: &RedisError) -> Self {
        let node = || error.redirect_node().map(|(address, _)| address.to_owned());
        let kind = match error.code() {
            Some("MOVED") => node().map_or(Kind::NotExecuted, Kind::Moved),
            Some("ASK") => node().map_or(Kind::NotExecuted, Kind::Ask),
            Some("TRYAGAIN") => Kind::TryAgain,
            Some("NOSCRIPT") => Kind::NoScript,
            Some(_) if breaks_connection(error) => Kind::Stale,
            Some(code) if TEMPORARY.contains(&code) => Kind::NotExecuted,
            Some(code) if PERMANENT.contains(&code) || is_forbidden_in_script(error) => {
                Kind::Refused
            }
            Some(_) if is_rejected(error) => Kind::Refused,
            Some(_) if text(error) == NOT_FORWARDED => Kind::NotExecuted,
            None if error.is_io_error() => Kind::Disconnected,
            // A proxy may have forwarded the command before it failed.
            Some(_) => Kind::Failed,
            None => Kind::Unknown,
        };
        Self::new(kind, explained(error))
    }

    /// Adds the address of the server that reported the error.
    pub(crate) fn at(self, address: &str) -> Self {
        Self { message: format!("{address}: {}", self.message), ..self }
    }

    /// Whether the user may run the command, but not with these keys.
    pub(crate) fn is_forbidden_key(&self) -> bool {
        self.message.contains("permissions to access") && self.message.contains("key")
    }

    /// Whether the key holds another type than the command expects.
    pub(crate) fn is_wrong_type(&self) -> bool {
        self.message.contains("WRONGTYPE")
    }

    /// Whether the server, or a proxy, replied with an error that is not known to be temporary.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self.kind, Kind::Refused | Kind::Failed)
    }

    /// Whether the command may have been executed, or may still be.
    pub(crate) fn may_have_run(&self) -> bool {
        matches!(self.kind, Kind::Disconnected | Kind::Failed | Kind::Unknown)
    }
}

impl SharedError for ClientError {
    fn not_executed(message: String) -> Self {
        Self::new(Kind::NotExecuted, message)
    }

    fn refused(message: String) -> Self {
        Self::new(Kind::Refused, message)
    }
}

impl From<SendError> for ClientError {
    fn from(error: SendError) -> Self {
        let kind = match error.kind() {
            remote::Kind::NotExecuted => Kind::NotExecuted,
            remote::Kind::Disconnected => Kind::Disconnected,
            remote::Kind::Unknown => Kind::Unknown,
            remote::Kind::Refused => Kind::Refused,
        };
        Self::new(kind, error.to_string())
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ClientError {}

/// The text of an error, as the server wrote it, but without user and password: Redis quotes the
/// beginning of a command that it does not know, and names the user who lacks a permission.
pub(crate) fn text(error: &RedisError) -> String {
    let text = match (error.code(), error.detail()) {
        (Some("ERR"), Some(detail)) => detail.to_owned(),
        (Some(code), detail) => format!("{code} {}", detail.unwrap_or_default()),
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
    let password = settings.redis_settings().password().filter(|password| !password.is_empty());
    let text = text(error);
    // An error of the operating system may contain a short password by chance, such as `111`.
    !text.contains("(os error ") && password.is_some_and(|password| text.contains(password))
}

/// Whether connecting failed for a permanent reason.
pub(crate) fn is_refusal(error: &RedisError) -> bool {
    matches!(error.code(), Some("DENIED" | "WRONGPASS" | "NOAUTH" | "NOPERM"))
        || matches!(error.kind(), ErrorKind::AuthenticationFailed | ErrorKind::InvalidClientConfig)
        // A password for a server that has none.
        || error.detail().is_some_and(|detail| detail.contains("AUTH"))
        || remote::rejects_certificate(&error.to_string())
}

/// Whether the connection was closed, after it had been accepted.
pub(crate) fn is_closed(error: &RedisError) -> bool {
    error.is_connection_dropped() && !error.is_connection_refusal()
}

/// Whether the server, or a proxy, did not execute a command because it does not know it, or not in
/// this form. A script that calls an unknown command has another text.
fn is_rejected(error: &RedisError) -> bool {
    let text = text(error).to_ascii_lowercase();
    REJECTED.iter().any(|rejected| text.starts_with(rejected))
}

/// Whether a script ran a command without permission. There is no error code for this: the first
/// text is that of Redis 7.0, the second that of later versions and of Valkey.
fn is_forbidden_in_script(error: &RedisError) -> bool {
    let texts = ["The user executing the script can't", "ACL failure in script"];
    error.detail().is_some_and(|detail| texts.iter().any(|text| detail.starts_with(text)))
}

/// Whether the connection is useless after this error. A read-only server was demoted, and its name
/// may lead to the new master by now; a server that demands a login has forgotten the previous one.
pub(crate) fn breaks_connection(error: &RedisError) -> bool {
    match error.code() {
        Some(code) => matches!(code, "READONLY" | "NOAUTH"),
        None => true,
    }
}

/// Whether the server does not know RESP3: Redis before 6, and some proxies.
pub(crate) fn is_resp3_unknown(error: &RedisError) -> bool {
    error.kind() == ErrorKind::RESP3NotSupported
        || error.code() == Some("NOPROTO")
        || is_rejected(error) && text(error).to_ascii_lowercase().contains("hello")
}

/// The text of an error, with advice if there is any.
fn explained(error: &RedisError) -> String {
    let advice = match error.code() {
        Some("WRONGPASS" | "NOAUTH") => "check the user and the password of the URL",
        code if code == Some("NOPERM") || is_forbidden_in_script(error) => {
            "the page on Redis in the guide lists the required permissions"
        }
        Some("MOVED") => "this server is a cluster node; use redis-cluster://",
        Some("ASK" | "TRYAGAIN") => "its slot is being moved to another node",
        Some("CLUSTERDOWN") => "a part of the cluster is missing",
        Some("READONLY") => "this server is a replica; use the address of its master",
        Some("FENCE") => "delete the key unless something else uses it",
        Some("WRONGTYPE") => {
            "a helper key of the lock is used for something else: \
             `{key}:queue`, `{key}:waiting` or `lock-runtime:fence:{…}`"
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

    use redis::IntoConnectionInfo as _;

    use super::*;

    fn connecting(error: impl Into<RedisError>, url: &str) -> ClientError {
        ClientError::connecting(&error.into(), &url.into_connection_info().unwrap())
    }

    #[test]
    fn hides_a_password_that_the_server_quotes() {
        let quoted = (ErrorKind::Io, "rejected", "HELLO 3 AUTH default hunter2".to_owned());
        let error = connecting(quoted, "redis://:hunter2@a");
        assert_eq!(error.kind, Kind::Refused);
        assert_eq!(error.to_string(), "the server does not accept the login");
    }

    #[test]
    fn does_not_take_the_number_of_an_error_for_a_password() {
        let refused = io::Error::from_raw_os_error(111);
        assert_eq!(connecting(refused, "redis://:111@a").kind, Kind::NotExecuted);
    }

    #[test]
    fn does_not_take_advice_for_a_quoted_password() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        let error = connecting(refused, "redis://:server@a");
        assert_eq!(error.kind, Kind::NotExecuted);
        assert!(error.to_string().ends_with("is a server running there?"), "{error}");
    }
}
