//! The names by which an operator finds the process behind a token: that of its connections, and `<pid>@<host>`.

use std::process;

use super::{NAMED, PROCESS, Token, process_part, uuid_of_attempt, write_hex};
use crate::token::TokenExt as _;

/// The name of the connections of the process that made a token, or `None` if the text is not a token.
pub fn connection_name_of(token: &str) -> Option<String> {
    Token::parse(token)?;
    Some(format!("lock-runtime:{}", &token[..2 * PROCESS]))
}

/// Like [`connection_name_of`], but only if the token says that the server lists the connections under that name.
///
/// A process is missing from that list if it has died, but also if it is behind a pooler or may not name its
/// connections. A dead process leaves nothing but its token, so the token has to tell the two cases apart.
pub fn named_connection_of(token: &str) -> Option<String> {
    connection_name_of(token)
        .filter(|_| uuid_of_attempt(token).is_some_and(|uuid| uuid.as_u128() & NAMED != 0))
}

/// The name of this process's connections: `lock-runtime:<process>`.
pub fn connection_name() -> String {
    let mut digits = [0; 2 * PROCESS];
    write_hex(&mut digits, &process_part(process::id()));
    format!("lock-runtime:{}", String::from_utf8_lossy(&digits))
}

/// This process as operators know it: `<pid>@<host>`. Its characters are safe in `CLIENT LIST` and in an SQL comment.
///
/// It is no part of the name of a connection, because other versions look for that name as a whole.
pub fn process_label() -> String {
    #[cfg(unix)]
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    let host = std::env::var("COMPUTERNAME").unwrap_or_else(|_| "unknown".to_owned());
    let host = host.chars().filter(|&c| c.is_ascii_alphanumeric() || "-._".contains(c));
    format!("{}@{}", process::id(), host.take(64).collect::<String>())
}
